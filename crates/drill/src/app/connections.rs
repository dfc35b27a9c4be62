//! A few connections to the cluster, shared by all requests, each with its
//! statements prepared.
//!
//! One on which anything went wrong is not used again: a new one costs
//! milliseconds, and an old one may hide why it failed.

use std::sync::{Mutex, PoisonError};

use tokio::sync::{Semaphore, SemaphorePermit};
use tokio_postgres::{Client, Error, Statement};

use crate::server::ConnectTarget;

/// Connections that are opened at once. A login costs a server more than most statements: all at once they would
/// take so long that they time out.
const LOGINS_MAX: usize = 3;

/// One connection and its statements.
pub struct AppConnection {
    pub client: Client,
    pub statements: Vec<Statement>,
}

/// Those that nobody uses now, and a place for each that there may be.
pub struct ConnectionPool {
    pub(super) server: ConnectTarget,
    sql: &'static [&'static str],
    idle: Mutex<Vec<AppConnection>>,
    places: Semaphore,
    logins: Semaphore,
}

/// A connection that somebody uses. Dropped it is closed; `give_back` keeps it.
pub struct BorrowedConnection<'a> {
    pub connection: AppConnection,
    from: &'a ConnectionPool,
    _place: SemaphorePermit<'a>,
}

impl ConnectionPool {
    /// Up to `most` to the server at `url`, each with `sql` prepared.
    ///
    /// # Errors
    /// What is wrong with the URL.
    pub fn to(url: &str, most: usize, sql: &'static [&'static str]) -> Result<Self, String> {
        Ok(Self {
            server: ConnectTarget::new(url)?,
            sql,
            idle: Mutex::default(),
            places: Semaphore::new(most.max(1)),
            logins: Semaphore::new(LOGINS_MAX),
        })
    }

    /// Waits for a place, and gives an idle connection or a new one; `None` if nobody can be reached now.
    ///
    /// # Errors
    /// PostgreSQL's own words.
    pub async fn take(&self) -> Result<Option<BorrowedConnection<'_>>, Error> {
        let place = self.places.acquire().await.expect("it is never closed");
        let mut connection = self.idle();
        if connection.is_none() {
            let _login = self.logins.acquire().await.expect("it is never closed");
            // Somebody may have given one back meanwhile.
            connection = self.idle();
            if connection.is_none() {
                connection = self.open().await?;
            }
        }
        Ok(connection.map(|connection| BorrowedConnection { connection, from: self, _place: place }))
    }

    fn idle(&self) -> Option<AppConnection> {
        let mut idle = self.idle.lock().unwrap_or_else(PoisonError::into_inner);
        idle.retain(|c| !c.client.is_closed());
        idle.pop()
    }

    async fn open(&self) -> Result<Option<AppConnection>, Error> {
        let Some(client) = self.server.connect().await else { return Ok(None) };
        let mut statements = Vec::with_capacity(self.sql.len());
        for sql in self.sql {
            statements.push(client.prepare(sql).await?);
        }
        Ok(Some(AppConnection { client, statements }))
    }
}

impl BorrowedConnection<'_> {
    /// Nothing went wrong on it: the next may have it.
    pub fn give_back(self) {
        self.from.idle.lock().unwrap_or_else(PoisonError::into_inner).push(self.connection);
    }
}
