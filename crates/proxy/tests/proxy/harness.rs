//! A PostgreSQL server and a proxy on free ports, and clients for them.

use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use test_support::{Server, initdb, pg_bin, pg_command, pg_major, run_ok, temp_dir};
pub use test_support::{WAIT_TIMEOUT, free_port};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio_postgres::{Client, Error, NoTls, SimpleQueryMessage};

/// A command for one of PostgreSQL's programs that runs as the server's user.
pub fn as_server(program: &str) -> Command {
    pg_command(&pg_bin(), program)
}

/// A tar archive of a new `pgdata`. Unpacking it takes a tenth of the time of initdb.
static NEW_DATA_DIRECTORY: LazyLock<Vec<u8>> = LazyLock::new(|| {
    let dir = temp_dir();
    initdb(&pg_bin(), &dir.path().join("pgdata"), &[]);
    let packed = Command::new("tar").arg("-cC").arg(dir.path()).arg("pgdata").output().unwrap();
    assert!(packed.status.success(), "{}", String::from_utf8_lossy(&packed.stderr));
    packed.stdout
});

/// A server with trust authentication that logs every statement.
#[derive(derive_more::Deref)]
pub struct Postgres(Server);

impl Postgres {
    pub fn start() -> Postgres {
        let dir = temp_dir();
        let mut tar = Command::new("tar").arg("-xpC").arg(dir.path()).stdin(Stdio::piped()).spawn().unwrap();
        tar.stdin.take().unwrap().write_all(&NEW_DATA_DIRECTORY).unwrap();
        assert!(tar.wait().unwrap().success());
        Postgres::serve(dir)
    }

    /// A standby of `leader`, streaming from it.
    pub fn follow(leader: &Postgres) -> Postgres {
        let dir = temp_dir();
        let from = ["-h", "127.0.0.1", "-U", "postgres", "-p", &leader.port.to_string()].map(str::to_string);
        let mut copy = as_server("pg_basebackup");
        run_ok(
            copy.args(from)
                .args(["-R", "-X", "stream", "-c", "fast"])
                .arg("-D")
                .arg(dir.path().join("pgdata")),
        );
        Postgres::serve(dir)
    }

    fn serve(dir: tempfile::TempDir) -> Postgres {
        let settings = [
            "shared_buffers=16MB",
            "wal_level=logical",
            if pg_major(&pg_bin()) < 13 { "wal_keep_segments=4" } else { "wal_keep_size=64MB" },
            "log_statement=all",
            "log_line_prefix=",
        ];
        Postgres(Server::spawn(&pg_bin(), dir, &settings))
    }

    /// Waits until the server accepts a direct connection, and returns it.
    pub async fn wait_until_client(&self) -> Client {
        let begun = Instant::now();
        loop {
            match connect(self.port, "postgres", "postgres").await {
                Ok(client) => return client,
                Err(why) => assert!(begun.elapsed() < WAIT_TIMEOUT, "no answer: {why}"),
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }
}

/// More than one, so that every test exercises the state shared between threads.
pub const THREADS: usize = 3;
/// A proxy in a thread of its own.
pub fn run_proxy(text: &str) -> std::thread::JoinHandle<Result<(), proxy::RunError>> {
    run_proxy_of(proxy::Config::parse(text, Path::new("test.toml")).unwrap())
}

pub fn run_proxy_of(config: proxy::Config) -> std::thread::JoinHandle<Result<(), proxy::RunError>> {
    std::thread::spawn(move || proxy::run(config))
}

/// A server with a proxy in front of it.
pub struct Harness {
    pub postgres: Postgres,
    pub port: u16,
    pub metrics: u16,
    proxy: Option<std::thread::JoinHandle<Result<(), proxy::RunError>>>,
}

impl Harness {
    /// Adds `lines` to the proxy's configuration, with `DIR` replaced by the test's directory.
    pub async fn open(lines: &str, prepare: impl Fn(&Path)) -> Harness {
        Harness::before(Postgres::start(), lines, prepare, "127.0.0.1").await
    }

    /// Like `open`, but the proxy connects to the server's Unix socket.
    pub async fn open_by_socket(lines: &str, prepare: impl Fn(&Path)) -> Harness {
        Harness::before(Postgres::start(), lines, prepare, "DIR").await
    }

    async fn before(postgres: Postgres, lines: &str, prepare: impl Fn(&Path), host: &str) -> Harness {
        prepare(postgres.dir.path());
        let (port, metrics) = (free_port(), free_port());
        let trust = if lines.contains("auth.") { "" } else { "auth.kind = \"trust\"\n" };
        let text = format!(
            "listen = [\"127.0.0.1:{port}\"]\nthreads = {THREADS}\n{trust}{lines}\n\
             [metrics]\nlisten = \"127.0.0.1:{metrics}\"\n\
             [[server]]\naddress = \"{host}:{}\"\n",
            postgres.port
        );
        let text = text.replace("DIR", postgres.dir.path().to_str().unwrap());
        let harness = Harness { postgres, port, metrics, proxy: Some(run_proxy(&text)) };
        harness.wait_until_up().await;
        harness
    }

    async fn wait_until_up(&self) {
        for port in [self.postgres.port, self.port] {
            let begun = Instant::now();
            while connect(port, "postgres", "postgres").await.is_err() {
                let refused =
                    connect(port, "postgres", "postgres").await.err().and_then(|e| e.code().cloned());
                if port == self.port
                    && refused.is_some_and(|c| ["28P01", "3D000", "28000", "57P03"].contains(&c.code()))
                {
                    return; // The proxy is up, but rejects this login.
                }
                assert!(begun.elapsed() < WAIT_TIMEOUT, "nothing listens on port {port}");
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        }
    }

    pub async fn client(&self, user: &str, database: &str) -> Client {
        connect(self.port, user, database).await.unwrap()
    }

    pub async fn console(&self, user: &str) -> Client {
        self.client(user, "pgbouncer").await
    }

    /// A raw socket that has logged in to the console.
    pub async fn raw_console(&self, user: &str) -> TcpStream {
        self.raw(user, "pgbouncer").await
    }

    /// A raw socket that has logged in to the proxy.
    pub async fn raw(&self, user: &str, database: &str) -> TcpStream {
        raw(self.port, user, database).await
    }

    /// Sends one query, and returns everything received until the proxy closes the connection.
    pub async fn read_until_closed(&self, user: &str, database: &str, text: &str) -> String {
        let mut socket = self.raw(user, database).await;
        let length = u32::try_from(text.len() + 5).unwrap().to_be_bytes();
        socket.write_all(&[b"Q", length.as_slice(), text.as_bytes(), b"\0"].concat()).await.unwrap();
        let mut output = Vec::new();
        tokio::time::timeout(WAIT_TIMEOUT, socket.read_to_end(&mut output)).await.unwrap().unwrap();
        String::from_utf8_lossy(&output).into_owned()
    }

    /// Waits until the proxy has ended by itself.
    pub async fn wait_until_ended(&mut self) {
        let begun = Instant::now();
        let proxy = self.proxy.take().unwrap();
        while !proxy.is_finished() {
            assert!(begun.elapsed() < WAIT_TIMEOUT, "the proxy is still running");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        proxy.join().unwrap().unwrap();
    }

    /// The test's directory, which also contains the server's socket.
    pub fn dir(&self) -> &Path {
        self.postgres.dir.path()
    }

    pub fn file(&self, name: &str) -> PathBuf {
        self.postgres.dir.path().join(name)
    }
}

/// A socket that has logged in without a password.
pub async fn raw(port: u16, user: &str, database: &str) -> TcpStream {
    let mut socket = TcpStream::connect(("127.0.0.1", port)).await.unwrap();
    let names = [b"\0\x03\0\0user\0", user.as_bytes(), b"\0database\0", database.as_bytes()];
    let body = [names.concat().as_slice(), b"\0\0"].concat();
    let length = u32::try_from(body.len() + 4).unwrap().to_be_bytes();
    socket.write_all(&[length.as_slice(), &body].concat()).await.unwrap();
    let mut seen = Vec::new();
    while !seen.ends_with(b"Z\0\0\0\x05I") {
        seen.push(socket.read_u8().await.unwrap());
    }
    socket
}

/// The body of the next message with this tag. An error before it fails the test.
pub async fn next_message(socket: &mut TcpStream, wanted: u8) -> Vec<u8> {
    let read = async {
        loop {
            let tag = socket.read_u8().await.unwrap();
            let mut body = vec![0; socket.read_u32().await.unwrap() as usize - 4];
            socket.read_exact(&mut body).await.unwrap();
            if tag == wanted {
                return body;
            }
            assert_ne!(tag, b'E', "{}", String::from_utf8_lossy(&body));
        }
    };
    tokio::time::timeout(WAIT_TIMEOUT, read).await.unwrap()
}

/// Connects with the password `secret`.
pub async fn connect(port: u16, user: &str, database: &str) -> Result<Client, Error> {
    connect_with(port, user, database, "secret").await
}

pub async fn connect_with(port: u16, user: &str, database: &str, password: &str) -> Result<Client, Error> {
    let how = format!(
        "host=127.0.0.1 port={port} user={user} dbname={database} password={password} application_name=till"
    );
    let (client, connection) = tokio_postgres::connect(&how, NoTls).await?;
    tokio::spawn(connection);
    Ok(client)
}

/// A query result in text form.
#[derive(Debug, Default)]
pub struct Table {
    pub columns: Vec<String>,
    pub rows: Vec<Vec<Option<String>>>,
}

impl Table {
    /// The value of `column` in the first row whose column `key` equals `is`.
    pub fn find(&self, key: &str, is: &str, column: &str) -> Option<String> {
        let at = |name: &str| self.columns.iter().position(|c| c == name).unwrap();
        let row = self.rows.iter().find(|row| row[at(key)].as_deref() == Some(is))?;
        row[at(column)].clone()
    }

    pub fn number(&self, key: &str, is: &str, column: &str) -> u64 {
        self.find(key, is, column).unwrap_or_else(|| panic!("no {is} in {self:?}")).parse().unwrap()
    }
}

pub async fn table(client: &Client, text: &str) -> Table {
    let mut table = Table::default();
    for message in client.simple_query(text).await.unwrap_or_else(|e| panic!("{text}: {e:?}")) {
        match message {
            SimpleQueryMessage::RowDescription(columns) => {
                table.columns = columns.iter().map(|c| c.name().to_string()).collect();
            }
            SimpleQueryMessage::Row(row) => {
                table.rows.push((0..row.len()).map(|i| row.get(i).map(str::to_string)).collect());
            }
            _ => {}
        }
    }
    table
}

/// Runs a command that must fail, and returns its SQLSTATE and message.
pub async fn refused(client: &Client, text: &str) -> (String, String) {
    let error = client.simple_query(text).await.err().unwrap_or_else(|| panic!("{text} did not fail"));
    code_and_message(&error)
}

pub fn code_and_message(error: &Error) -> (String, String) {
    let Some(db) = error.as_db_error() else { return (String::new(), error.to_string()) };
    (db.code().code().to_string(), format!("{} {}", db.message(), db.detail().unwrap_or_default()))
}

/// Repeats a query until its result satisfies `holds`.
pub async fn wait_until(console: &Client, text: &str, holds: impl Fn(&Table) -> bool) -> Table {
    let begun = Instant::now();
    loop {
        let now = table(console, text).await;
        if holds(&now) {
            return now;
        }
        assert!(begun.elapsed() < WAIT_TIMEOUT, "{text}: {now:?}");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

/// Polls until `look` returns a value. Panics with `failure` after the timeout.
pub async fn wait_until_some<T>(failure: &str, look: impl AsyncFn() -> Option<T>) -> T {
    let begun = Instant::now();
    loop {
        if let Some(found) = look().await {
            return found;
        }
        assert!(begun.elapsed() < WAIT_TIMEOUT, "{failure}");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

pub async fn wait_until_closed(client: &Client) {
    let begun = Instant::now();
    while !client.is_closed() {
        assert!(begun.elapsed() < WAIT_TIMEOUT, "the client is still there");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

pub fn run_test(test: impl Future<Output = ()>) {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
    runtime.block_on(test);
}
