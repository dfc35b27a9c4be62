//! Continuous writers, and a record of the outcome of each write.
//!
//! Each client inserts numbered rows in autocommit mode and reconnects after an error. A row with an unknown
//! outcome is never retried under the same number.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use checker::{CommitOutcome, History, Operation};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio_postgres::Client;
use tokio_postgres::error::SqlState;

use crate::server::ConnectTarget;

/// Pause between two rows of one client.
pub const PAUSE: Duration = Duration::from_millis(2);
/// The timeout of an insert, after which its outcome is recorded as unknown.
pub const INSERT_LIMIT: Duration = Duration::from_secs(30);
pub const CLIENTS: u32 = 4;
const SLOW_PAUSE: Duration = Duration::from_millis(200);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pace {
    /// Each client pauses as its options say.
    Full,
    /// Each client writes about five rows a second.
    Slow,
}

pub struct WriteLoad {
    stop: Arc<AtomicBool>,
    pace: watch::Sender<Pace>,
    ledger: Arc<Mutex<Vec<Operation>>>,
    /// Each writer, and how long `finish` waits for it.
    tasks: Vec<(JoinHandle<()>, Duration)>,
    began: Instant,
}

/// Creates the table that the writers fill.
pub async fn prepare(url: &str) -> Result<(), String> {
    let client = ConnectTarget::new(url)?.reach(INSERT_LIMIT).await?;
    let table = "CREATE TABLE IF NOT EXISTS ledger (client int, seq bigint, PRIMARY KEY (client, seq))";
    client.batch_execute(table).await.map_err(|e| e.to_string())
}

impl WriteLoad {
    pub fn start(url: &str, clients: u32) -> Result<Self, String> {
        let plain = |client| WriterOptions { client, pause: PAUSE, limit: INSERT_LIMIT };
        Self::start_with(url, &(0..clients).map(plain).collect::<Vec<_>>())
    }

    pub fn start_with(url: &str, clients: &[WriterOptions]) -> Result<Self, String> {
        let server = ConnectTarget::new(url)?;
        let (stop, ledger, began) =
            (Arc::new(AtomicBool::new(false)), Arc::new(Mutex::new(Vec::new())), Instant::now());
        let pace = watch::Sender::new(Pace::Full);
        let tasks = clients.iter().map(|options| {
            let (options, server) = (*options, server.clone());
            let writer = Writer {
                options,
                server,
                stop: stop.clone(),
                pace: pace.subscribe(),
                ledger: ledger.clone(),
                began,
            };
            (tokio::spawn(writer.run()), options.limit.max(INSERT_LIMIT))
        });
        let tasks = tasks.collect();
        Ok(Self { stop, pace, ledger, tasks, began })
    }

    /// Changes the pace at once, and returns the previous one.
    pub fn set_pace(&self, pace: Pace) -> Pace {
        self.pace.send_replace(pace)
    }

    /// The start of the load. Times in the history are relative to it.
    #[must_use]
    pub fn began(&self) -> Instant {
        self.began
    }

    /// Time since the writers started.
    #[must_use]
    pub fn elapsed(&self) -> Duration {
        self.began.elapsed()
    }

    /// How many writes were acknowledged so far.
    #[must_use]
    pub fn acknowledged(&self) -> usize {
        let ledger = self.ledger.lock().unwrap_or_else(PoisonError::into_inner);
        ledger.iter().filter(|o| o.fate == CommitOutcome::Acknowledged).count()
    }

    /// Stops the writers and returns the history of their writes.
    pub async fn finish(self) -> History {
        self.stop.store(true, Ordering::Relaxed);
        self.set_pace(Pace::Full);
        for (task, limit) in self.tasks {
            // A hung writer is abandoned. Its completed writes are already in the ledger.
            let _ = tokio::time::timeout(limit, task).await;
        }
        let operations = self.ledger.lock().unwrap_or_else(PoisonError::into_inner).clone();
        History { operations }
    }
}

#[derive(Clone, Copy, Debug)]
pub struct WriterOptions {
    /// The client number stored in each row.
    pub client: u32,
    pub pause: Duration,
    /// How long to wait for a response before reconnecting.
    pub limit: Duration,
}

struct Writer {
    options: WriterOptions,
    server: ConnectTarget,
    stop: Arc<AtomicBool>,
    pace: watch::Receiver<Pace>,
    ledger: Arc<Mutex<Vec<Operation>>>,
    began: Instant,
}

impl Writer {
    async fn run(mut self) {
        let mut seq = 0;
        let mut connection: Option<Client> = None;
        while !self.stop.load(Ordering::Relaxed) {
            let _ = tokio::time::timeout(SLOW_PAUSE, self.pace.wait_for(|pace| *pace == Pace::Full)).await;
            let Some(client) = &connection else {
                connection = self.server.connect().await;
                if connection.is_none() {
                    tokio::time::sleep(self.options.pause * 5).await;
                }
                continue;
            };
            seq += 1;
            let sent = self.began.elapsed();
            let insert = format!("INSERT INTO ledger VALUES ({}, {seq})", self.options.client);
            let done = tokio::time::timeout(self.options.limit, client.batch_execute(&insert)).await;
            let fate = commit_outcome(&done);
            let operation =
                Operation { client: self.options.client, seq, sent, ended: self.began.elapsed(), fate };
            self.ledger.lock().unwrap_or_else(PoisonError::into_inner).push(operation);
            if fate != CommitOutcome::Acknowledged {
                connection = None;
            }
            tokio::time::sleep(self.options.pause).await;
        }
    }
}

/// The result of a statement that had a time limit.
pub type TimedResult<T> = Result<Result<T, tokio_postgres::Error>, tokio::time::error::Elapsed>;

/// Classifies the result of a write. Only a clear refusal counts as failed: after other errors, such as a
/// shutdown during the commit, the row may exist.
pub fn commit_outcome<T>(done: &TimedResult<T>) -> CommitOutcome {
    let is_refusal = |code: &SqlState| matches!(code.code(), "25006" | "57P03" | "53300");
    match done {
        Ok(Ok(_)) => CommitOutcome::Acknowledged,
        Ok(Err(e)) if e.code().is_some_and(is_refusal) => CommitOutcome::Failed,
        Ok(Err(_)) | Err(_) => CommitOutcome::Unknown,
    }
}

/// Reads the row keys of the given clients from the server at `url`.
pub async fn read_back_of(url: &str, clients: RangeInclusive<u32>) -> Result<BTreeSet<(u32, u64)>, String> {
    let client = ConnectTarget::new(url)?.connect().await.ok_or("the server is unreachable")?;
    let (first, last) = clients.into_inner();
    let all = format!("SELECT client, seq FROM ledger WHERE client BETWEEN {first} AND {last}");
    let rows = client.query(&all, &[]).await.map_err(|e| e.to_string())?;
    Ok(rows.iter().filter_map(row_key).collect())
}

/// The client and the sequence number, from the first two columns of a row.
pub(crate) fn row_key(row: &tokio_postgres::Row) -> Option<(u32, u64)> {
    Some((u32::try_from(row.get::<_, i32>(0)).ok()?, u64::try_from(row.get::<_, i64>(1)).ok()?))
}
