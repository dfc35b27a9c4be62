//! How the load's requests reach the cluster: as SQL, or through an HTTP
//! application that writes to it. What is written, and how it is found again.

use std::time::{Duration, Instant};

use checker::CommitOutcome;
use tokio::time::timeout;
use tokio_postgres::{Client, SimpleQueryMessage};

use super::http::{self, HttpEndpoint};
use super::request::{REQUEST_LIMIT, RequestKind, SILENT};
use crate::app::TABLE;
use crate::cluster::TargetCluster;
use crate::load::{TimedResult, commit_outcome};
use crate::server::ConnectTarget;

/// A client that is neither let in nor refused for so long has an error.
const LET_IN_LIMIT: Duration = Duration::from_secs(10);
/// Who was refused knows it sooner.
const SILENCE: Duration = Duration::from_secs(2);
/// Before whoever found nothing looks again.
const AGAIN: Duration = Duration::from_millis(50);
/// Fresh connections for reads that must all see the table before the load begins.
const SEEN: u32 = 6;

/// The way of one drill, whose rows nobody else's are mistaken for.
#[derive(Clone)]
pub struct Transport {
    writer: ConnectTarget,
    reader: ConnectTarget,
    /// Its table, or what its keys in the application's table begin with.
    name: String,
    endpoint: Option<HttpEndpoint>,
}

/// A request, its outcome and its error code, as `RequestRecord` records them.
type Reply = (RequestKind, CommitOutcome, [u8; 5]);

pub enum TransportConnection {
    /// To a server, or a proxy.
    Sql(Client),
    /// To an application.
    Http(http::HttpConnection),
}

impl Transport {
    /// The way to `cluster`, under a name that no other drill has.
    ///
    /// # Errors
    /// What is wrong with a URL.
    pub fn to(cluster: &TargetCluster, name: String) -> Result<Self, String> {
        let endpoint = cluster.http.as_deref().map(HttpEndpoint::new).transpose()?;
        Ok(Self {
            writer: ConnectTarget::new(&cluster.write_url)?,
            reader: ConnectTarget::new(&cluster.read_url)?,
            name,
            endpoint,
        })
    }

    /// Makes what the load needs, and waits until whoever reads can see it; gives PostgreSQL's version.
    ///
    /// # Errors
    /// PostgreSQL's own words, or that the application writes elsewhere.
    pub async fn prepare(&self) -> Result<String, String> {
        let client = self.writer.reach(REQUEST_LIMIT).await?;
        match &self.endpoint {
            Some(endpoint) => self.try_out(endpoint, &client).await?,
            None => {
                let made = self.make_table(&client).await;
                if made.is_err() {
                    self.clean_up().await;
                }
                made?;
            }
        }
        Ok(client.query_one("SHOW server_version", &[]).await.map_err(|e| error_message(&e))?.get(0))
    }

    async fn make_table(&self, client: &Client) -> Result<(), String> {
        let table = &self.name;
        let make = format!(
            "CREATE TABLE {table} (n bigserial, client int NOT NULL, seq bigint NOT NULL); \
             CREATE INDEX ON {table} (client, seq)"
        );
        client.batch_execute(&make).await.map_err(|e| error_message(&e))?;
        let (began, mut seen) = (Instant::now(), 0);
        while seen < SEEN {
            let client = self.reader.reach(REQUEST_LIMIT).await?;
            match client.batch_execute(&format!("SELECT max(seq) FROM {table}")).await {
                Ok(()) => seen += 1,
                Err(e) if began.elapsed() > REQUEST_LIMIT => return Err(error_message(&e)),
                Err(_) => tokio::time::sleep(AGAIN).await,
            }
        }
        Ok(())
    }

    /// One write through the application must be in this cluster: else the drill would judge another.
    async fn try_out(&self, endpoint: &HttpEndpoint, client: &Client) -> Result<(), String> {
        let key = self.key(0, 0);
        let mut connection = endpoint.connect().await.ok_or("could not connect to the application")?;
        let answered = timeout(REQUEST_LIMIT, connection.write(&key)).await;
        if !matches!(answered, Ok((CommitOutcome::Acknowledged, _))) {
            return Err("the application did not accept POST /api with an Idempotency-Key".to_string());
        }
        let find = format!("SELECT 1 FROM {TABLE} WHERE key = $1");
        let found = client.query_opt(&find, &[&key]).await.map_err(|e| error_message(&e))?;
        let elsewhere = "the application does not write to this cluster's database";
        found.map(drop).ok_or_else(|| elsewhere.to_string())
    }

    fn key(&self, client: u32, seq: u64) -> String {
        format!("{}-{client}-{seq}", self.name)
    }

    /// Asks for client and number of each row, in the order in which they were written.
    pub fn rows(&self) -> String {
        let name = &self.name;
        match self.endpoint {
            Some(_) => format!(
                "SELECT split_part(key, '-', 2)::int, split_part(key, '-', 3)::bigint FROM {TABLE} \
                 WHERE starts_with(key, '{name}-') AND key <> '{}' ORDER BY id",
                self.key(0, 0)
            ),
            None => format!("SELECT client, seq FROM {name} ORDER BY n"),
        }
    }

    /// Takes away what the load has written; whether it is gone.
    pub async fn clean_up(&self) -> bool {
        let name = &self.name;
        let clear = match self.endpoint {
            Some(_) => format!("DELETE FROM {TABLE} WHERE starts_with(key, '{name}-')"),
            None => format!("DROP TABLE IF EXISTS {name}"),
        };
        let Ok(client) = self.writer.reach(REQUEST_LIMIT).await else { return false };
        matches!(timeout(REQUEST_LIMIT, client.batch_execute(&clear)).await, Ok(Ok(())))
    }

    /// A connection for one who reads, or writes. A refusal is an answer; silence is none yet, as a proxy may hold
    /// whoever comes.
    pub async fn enter(&self, reads: bool) -> Option<TransportConnection> {
        if let Some(endpoint) = &self.endpoint {
            return timeout(LET_IN_LIMIT, endpoint.connect()).await.ok()?.map(TransportConnection::Http);
        }
        let (server, began) = (if reads { &self.reader } else { &self.writer }, Instant::now());
        loop {
            let asked = Instant::now();
            let client = server.connect().await;
            if client.is_some() || asked.elapsed() < SILENCE || began.elapsed() > LET_IN_LIMIT {
                return client.map(TransportConnection::Sql);
            }
        }
    }

    /// Writes row `seq` of a client.
    pub async fn write(&self, connection: &mut TransportConnection, client: u32, seq: u64) -> Reply {
        let (fate, code) = match connection {
            TransportConnection::Http(connection) => {
                let asked = timeout(REQUEST_LIMIT, connection.write(&self.key(client, seq))).await;
                asked.unwrap_or((CommitOutcome::Unknown, SILENT))
            }
            TransportConnection::Sql(connection) => {
                let insert = format!("INSERT INTO {} (client, seq) VALUES ({client}, {seq})", self.name);
                outcome_and_code(&timeout(REQUEST_LIMIT, connection.batch_execute(&insert)).await)
            }
        };
        (RequestKind::Write(seq), fate, code)
    }

    /// Asks how far a client's rows are, of which `known` was acknowledged.
    pub async fn read(&self, connection: &mut TransportConnection, client: u32, known: u64) -> Reply {
        let (seen, fate, code) = match connection {
            TransportConnection::Http(connection) => {
                let asked = timeout(REQUEST_LIMIT, connection.find(&self.key(client, known))).await;
                let (found, fate, code) = asked.unwrap_or((false, CommitOutcome::Unknown, SILENT));
                (if found { known } else { known.saturating_sub(1) }, fate, code)
            }
            TransportConnection::Sql(connection) => self.newest(connection, client).await,
        };
        (RequestKind::Read { known, seen }, fate, code)
    }

    async fn newest(&self, connection: &Client, client: u32) -> (u64, CommitOutcome, [u8; 5]) {
        let ask = format!("SELECT coalesce(max(seq), 0) FROM {} WHERE client = {client}", self.name);
        let done = timeout(REQUEST_LIMIT, connection.simple_query(&ask)).await;
        let (fate, code) = outcome_and_code(&done);
        let rows = done.ok().and_then(Result::ok).unwrap_or_default();
        let first = rows.iter().find_map(|m| match m {
            SimpleQueryMessage::Row(row) => row.get(0)?.parse().ok(),
            _ => None,
        });
        (first.unwrap_or(0), fate, code)
    }
}

/// The server's sentence rather than "db error".
pub(crate) fn error_message(e: &tokio_postgres::Error) -> String {
    e.as_db_error().map_or_else(|| e.to_string(), |d| d.message().to_string())
}

fn outcome_and_code<T>(done: &TimedResult<T>) -> (CommitOutcome, [u8; 5]) {
    let code = match done {
        Ok(Ok(_)) => Some(*b"00000"),
        Ok(Err(e)) => e.code().and_then(|code| code.code().as_bytes().try_into().ok()),
        Err(_) => None,
    };
    (commit_outcome(done), code.unwrap_or(SILENT))
}
