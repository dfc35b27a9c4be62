//! A small HTTP application on a cluster, to point ApacheBench, wrk or k6 at:
//! `GET /api` reads, `POST /api` writes.
//!
//! It is written as an application behind Tanist should be: a few connections, a
//! key for every write, and what was cut off tried again under that key. So a
//! change of leaders is a pause to its clients, and never an error or a second
//! row. Answers of one kind have one length, as ApacheBench takes any other for a
//! failure.

mod answers;
mod connections;
mod records;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use answers::answer;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use records::RecordStore;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio::time::timeout;

pub(crate) use answers::KEY_HEADER;
pub use records::RecordError;
pub(crate) use records::TABLE;

/// Most clients at once; more wait to be accepted.
pub(crate) const CLIENTS_MAX: u32 = 4096;
/// Longest that a client may be silent between two requests.
const IDLE_LIMIT: Duration = Duration::from_secs(300);
/// Longest that requests may take to end when the application is told to.
const END_LIMIT: Duration = Duration::from_secs(5);
/// Pause after the system gave no connection, as when files run out.
const BREATH: Duration = Duration::from_millis(50);

/// Why there is no application.
#[derive(Debug, thiserror::Error)]
pub enum AppError {
    /// The address.
    #[error("TAN0021: could not listen on {address}: {why}. Specify another address with --listen")]
    Listen {
        /// Which.
        address: String,
        /// What the system said.
        why: String,
    },
    /// The cluster's URL.
    #[error(
        "TAN0022: invalid database URL: {0}. Use the form postgresql://USER@127.0.0.1:6432/DATABASE, with \
         the password in $PGPASSWORD"
    )]
    Url(String),
    /// The cluster.
    #[error(transparent)]
    Refused(#[from] RecordError),
}

/// An application that listens, with its table made.
pub struct App {
    listener: TcpListener,
    records: Arc<RecordStore>,
}

impl App {
    /// Reaches the cluster at `url` with so many connections, makes the table, and listens.
    ///
    /// # Errors
    /// `AppError`; the table stays where it was made.
    pub async fn open(url: &str, listen: &str, connections: usize) -> Result<Self, AppError> {
        let records = RecordStore::at(url, connections).map_err(AppError::Url)?;
        let unheard =
            |e: std::io::Error| AppError::Listen { address: listen.to_string(), why: e.to_string() };
        let listener = TcpListener::bind(listen).await.map_err(unheard)?;
        records.prepare().await?;
        Ok(Self { listener, records: Arc::new(records) })
    }

    /// Where it listens.
    ///
    /// # Errors
    /// As the system says.
    pub fn address(&self) -> std::io::Result<SocketAddr> {
        self.listener.local_addr()
    }

    /// Serves until `end`, then lets requests end that were begun.
    pub async fn serve(self, end: impl Future<Output = ()>) {
        let places = Arc::new(Semaphore::new(CLIENTS_MAX as usize));
        let (ending, ended) = watch::channel(false);
        let clients = async {
            loop {
                let place = places.clone().acquire_owned().await.expect("it is never closed");
                let Ok((stream, _)) = self.listener.accept().await else {
                    tokio::time::sleep(BREATH).await;
                    continue;
                };
                let (records, ended) = (self.records.clone(), ended.clone());
                tokio::spawn(client(stream, records, ended, Arc::new(place)));
            }
        };
        tokio::select! {
            () = clients => {}
            () = end => {}
        }
        let _ = ending.send(true);
        let _ = timeout(END_LIMIT, places.acquire_many(CLIENTS_MAX)).await;
    }
}

/// One client, until it hangs up. Its place is free once its last request has ended.
async fn client(
    stream: TcpStream,
    records: Arc<RecordStore>,
    mut ended: watch::Receiver<bool>,
    place: Arc<OwnedSemaphorePermit>,
) {
    let _ = stream.set_nodelay(true);
    // Each request runs by itself: a client that hangs up in the middle costs no connection to the database.
    let service = service_fn(|request| {
        let (records, place) = (records.clone(), place.clone());
        tokio::spawn(async move {
            let answer = answer(&records, request).await;
            drop(place);
            answer
        })
    });
    let mut http = http1::Builder::new();
    // ApacheBench looks for `Content-Length` letter by letter, or takes no second request.
    http.title_case_headers(true).timer(TokioTimer::new()).header_read_timeout(IDLE_LIMIT);
    let mut connection = std::pin::pin!(http.serve_connection(TokioIo::new(stream), service));
    let end = async { drop(ended.wait_for(|over| *over).await) };
    tokio::select! {
        // Errors here are the client's: it hung up, or spoke no HTTP.
        _ = connection.as_mut() => {}
        () = end => {
            connection.as_mut().graceful_shutdown();
            let _ = connection.await;
        }
    }
}
