//! Runs PostgreSQL's client programs as a superuser, against the member's server or a private one.

use std::path::PathBuf;
use std::time::Duration;

use os::RunAs;
use serde::de::DeserializeOwned;
use tokio::time::timeout;

use crate::command::{self, background};
use crate::cutover::PrivateServer;
use crate::error::{Error, Result};
use crate::instance::Instance;
use crate::programs::Programs;
use crate::sql;

const QUERY_LIMIT: Duration = Duration::from_secs(120);
/// Terse errors do not quote the statement, which may contain a password.
const PSQL_OPTIONS: [&str; 3] = ["-XqAt", "--set=ON_ERROR_STOP=1", "--set=VERBOSITY=terse"];

pub struct Client {
    bin_dir: PathBuf,
    run_as: RunAs,
    sockets: PathBuf,
    port: u16,
    user: String,
    options: String,
}

impl Client {
    pub async fn of_member(pg: &Instance) -> Result<Self> {
        Ok(Self {
            user: pg.shared_sql().await?.value("name the agent's role", "SELECT session_user").await?,
            bin_dir: pg.site.programs.bin_dir().to_path_buf(),
            run_as: pg.site.run_as,
            sockets: pg.site.dir.sockets().to_path_buf(),
            port: pg.port(),
            options: sql::options(&pg.site.dir),
        })
    }

    pub fn of_private(pg: &Instance, server: &PrivateServer, programs: &Programs, user: &str) -> Self {
        Self {
            user: user.to_string(),
            bin_dir: programs.bin_dir().to_path_buf(),
            run_as: pg.site.run_as,
            sockets: server.sockets().to_path_buf(),
            port: PrivateServer::PORT,
            options: sql::options(&pg.site.dir),
        }
    }

    /// Overrides one of the settings that the agent's sessions have.
    pub fn set(self, setting: &str) -> Self {
        Self { options: format!("{} -c {setting}", self.options), ..self }
    }

    /// Returns the program's output.
    pub async fn run(
        &self,
        program: &'static str,
        database: &str,
        args: &[&str],
        limit: Duration,
    ) -> Result<Vec<u8>> {
        let mut client = background(&self.bin_dir.join(program), 0, self.run_as);
        // As an argument, the name of a database could be taken for a connection string.
        client.args(args).arg("--no-password").env("PGDATABASE", database).env("PGUSER", &self.user);
        client.env("PGHOST", &self.sockets).env("PGPORT", self.port.to_string());
        client.env("PGOPTIONS", &self.options).env("PGAPPNAME", "tanist");
        let late = |_| Error::ProgramFailed { program, why: format!("it timed out after {limit:?}") };
        Ok(timeout(limit, command::run(program, client)).await.map_err(late)??.stdout)
    }

    pub async fn psql(&self, database: &str, args: &[&str], limit: Duration) -> Result<Vec<u8>> {
        self.run("psql", database, &[&PSQL_OPTIONS[..], args].concat(), limit).await
    }

    pub async fn execute(&self, database: &str, statement: &str) -> Result<Vec<u8>> {
        self.psql(database, &["-c", statement], QUERY_LIMIT).await
    }

    /// Runs a query that returns one row, and reads its columns by name. Null columns count as absent.
    pub async fn row<T: DeserializeOwned>(&self, database: &str, query: &str) -> Result<T> {
        let json =
            self.execute(database, &format!("SELECT json_strip_nulls(to_json(r)) FROM ({query}) r")).await?;
        serde_json::from_str(&String::from_utf8_lossy(&json)).map_err(|why| Error::BadAnswer(why.to_string()))
    }
}
