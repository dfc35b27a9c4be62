//! Switches PgBouncer to a new primary through its admin console.
//!
//! | Event | Action |
//! |---|---|
//! | A switchover starts | PAUSE, then report that the transactions have drained |
//! | The primary is lost | PAUSE |
//! | A primary is available | Rewrite the file, RELOAD, RESUME |
//! | `hold_s` expires first | RESUME, so that clients get an error instead of waiting |
//!
//! A pause outlives this process, so RESUME is also sent at startup and at shutdown.

use std::fs::{self, File, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::path::Path;
use std::time::Duration;

use postgres_protocol::escape::escape_identifier;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until, timeout};
use tokio_postgres::{NoTls, SimpleQueryMessage};

use super::{PgBouncer, ini};
use crate::Address;
use crate::steer::{IntegrationHandle, Observation, Topology};

/// The timeout of all commands except PAUSE, which waits for transactions.
const COMMAND_LIMIT: Duration = Duration::from_secs(5);
/// The delay before retrying a failed switch or RESUME.
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// How often PgBouncer is examined. It logs each login.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// Follows the primary until the topology channel closes, then resumes PgBouncer.
pub async fn steer(pgbouncer: PgBouncer, mut handle: IntegrationHandle) {
    let mut bouncer =
        PgBouncerController { pgbouncer, target: None, hold: None, paused: true, retry_at: None };
    let mut check_at = Instant::now() + CHECK_INTERVAL;
    loop {
        let topology = handle.topology.borrow_and_update().clone();
        bouncer.follow(&topology, &mut handle).await;
        if Instant::now() >= check_at {
            bouncer.check(&topology, &mut handle).await;
            check_at = Instant::now() + CHECK_INTERVAL;
        }
        let deadlines = bouncer.retry_at.into_iter().chain(bouncer.hold.as_ref().map(|h| h.until));
        let next = deadlines.fold(check_at, Instant::min);
        tokio::select! {
            changed = handle.topology.changed() => if changed.is_err() { break },
            () = sleep_until(next) => {}
            () = drained(bouncer.hold.as_mut()) => handle.report_drained(topology.is_switching_over.then_some(topology.term)),
        }
    }
    bouncer.hold = None;
    if let Err(why) = bouncer.resume().await {
        tracing::error!("TAN0812: PgBouncer may still be paused: {why}. Run RESUME on the PgBouncer console");
    }
}

struct PgBouncerController {
    pgbouncer: PgBouncer,
    /// The server to which PgBouncer was last switched.
    target: Option<Address>,
    hold: Option<PauseState>,
    /// PgBouncer may be paused, because no RESUME has succeeded since startup or the last PAUSE.
    paused: bool,
    /// When to retry after a failure.
    retry_at: Option<Instant>,
}

/// A pause in progress, and its deadline.
struct PauseState {
    /// One task for each PAUSE, which completes when the transactions have drained.
    pauses: JoinSet<Result<(), String>>,
    until: Instant,
}

impl PgBouncerController {
    async fn follow(&mut self, topology: &Topology, handle: &mut IntegrationHandle) {
        self.retry_at = None;
        let leader = topology.leader.as_ref().filter(|_| !topology.is_switching_over);
        let over = self.hold.as_ref().is_some_and(|h| Instant::now() >= h.until);
        let done = match leader {
            Some((name, leader)) if self.hold.is_some() || self.target.as_ref() != Some(leader) => {
                let moved = self.switch_to(&topology.cluster, leader).await;
                match &moved {
                    Ok(()) => {
                        handle.report_drained(None);
                        handle.report(Observation::PointsAt(name.clone()));
                    }
                    // The deadline also applies if the switch keeps failing, so that clients do not wait
                    // forever.
                    Err(_) if over => self.give_up().await,
                    Err(_) => {}
                }
                moved
            }
            None if over => {
                self.give_up().await;
                Ok(())
            }
            // Do not pause without an informed agent, because the primary may still be running.
            None if self.hold.is_none()
                && (topology.is_switching_over || topology.is_informed)
                && self.target.is_some() =>
            {
                self.hold = Some(self.pause());
                Ok(())
            }
            _ if self.paused && self.hold.is_none() => self.resume().await,
            _ => Ok(()),
        };
        if let Err(why) = done {
            handle.report(Observation::Failed(format!("TAN0812: could not update PgBouncer: {why}")));
            self.retry_at = Some(Instant::now() + RETRY_DELAY);
        }
    }

    /// Reports where PgBouncer routes. Restores the file if another program has overwritten it.
    async fn check(&mut self, topology: &Topology, handle: &mut IntegrationHandle) {
        let Some((name, leader)) = &topology.leader else { return };
        if self.hold.is_some() || self.target.as_ref() != Some(leader) {
            return;
        }
        let text = ini(&topology.cluster, leader, Some(&self.pgbouncer.databases));
        if fs::read_to_string(&self.pgbouncer.file).ok() != Some(text) {
            self.target = None;
            return self.follow(topology, handle).await;
        }
        let show = ["SHOW DATABASES".to_string()];
        handle.report(match with_command_timeout(commands(&self.pgbouncer.console, &show)).await {
            Ok(rows) => {
                Observation::PointsAt(self.other_server(&rows, leader).unwrap_or_else(|| name.clone()))
            }
            Err(why) => Observation::Failed(format!("TAN0812: could not examine PgBouncer: {why}")),
        });
    }

    /// The server of one of the listed databases, if it is not the primary.
    fn other_server(&self, rows: &[SimpleQueryMessage], leader: &Address) -> Option<String> {
        for row in rows {
            let SimpleQueryMessage::Row(row) = row else { continue };
            let field = |name: &str| row.try_get(name).ok().flatten().unwrap_or_default();
            let is_primary = field("host") == leader.host && field("port") == leader.port.to_string();
            if !is_primary && self.pgbouncer.databases.contains_key(field("name")) {
                return Some(format!("{}:{}", field("host"), field("port")));
            }
        }
        None
    }

    /// Resumes without a primary. Clearing `target` prevents another pause until there has been a new primary.
    async fn give_up(&mut self) {
        tracing::warn!("TAN0813: pgbouncer.hold_s has expired; resuming PgBouncer without a primary");
        (self.hold, self.target) = (None, None);
        if let Err(why) = self.resume().await {
            tracing::warn!(%why, "could not resume PgBouncer; retrying");
        }
    }

    fn pause(&mut self) -> PauseState {
        let mut pauses = JoinSet::new();
        for what in targets(&self.pgbouncer) {
            let console = self.pgbouncer.console.clone();
            // PAUSE waits for transactions, so only `hold_s` limits it. The connection must stay open,
            // because PgBouncer cancels an unfinished PAUSE when its client disconnects.
            pauses.spawn(async move { commands(&console, &[format!("PAUSE{what}")]).await.map(drop) });
        }
        self.paused = true;
        PauseState { pauses, until: Instant::now() + Duration::from_secs(self.pgbouncer.hold_s) }
    }

    async fn switch_to(&mut self, cluster: &str, leader: &Address) -> Result<(), String> {
        let text = ini(cluster, leader, Some(&self.pgbouncer.databases));
        let file = &self.pgbouncer.file;
        replace(file, &text).map_err(|e| format!("could not write file '{}': {e}", file.display()))?;
        with_command_timeout(commands(&self.pgbouncer.console, &["RELOAD".to_string()])).await?;
        self.resume().await?;
        tracing::info!(%leader, "switched PgBouncer to the primary");
        (self.target, self.hold) = (Some(leader.clone()), None);
        Ok(())
    }

    async fn resume(&mut self) -> Result<(), String> {
        let all: Vec<String> = targets(&self.pgbouncer).iter().map(|what| format!("RESUME{what}")).collect();
        with_command_timeout(commands(&self.pgbouncer.console, &all)).await?;
        self.paused = false;
        Ok(())
    }
}

/// Completes when every PAUSE has succeeded. Stays pending if there is none or one failed.
async fn drained(hold: Option<&mut PauseState>) {
    let Some(hold) = hold.filter(|h| !h.pauses.is_empty()) else { return std::future::pending().await };
    while let Some(done) = hold.pauses.join_next().await {
        if let Err(why) = done.unwrap_or_else(|e| Err(e.to_string())) {
            tracing::warn!("TAN0812: could not pause PgBouncer: {why}");
            hold.pauses.abort_all();
            return std::future::pending().await;
        }
    }
}

/// The arguments for PAUSE and RESUME. Naming the databases leaves other clusters unaffected, but the `*`
/// entry needs a global pause.
fn targets(pgbouncer: &PgBouncer) -> Vec<String> {
    if pgbouncer.databases.contains_key("*") {
        return vec![String::new()];
    }
    pgbouncer.databases.keys().map(|name| format!(" {}", escape_identifier(name))).collect()
}

async fn with_command_timeout<T>(done: impl Future<Output = Result<T, String>>) -> Result<T, String> {
    timeout(COMMAND_LIMIT, done).await.map_err(|_| "the console command timed out".to_string())?
}

/// Runs console commands in order, and returns the last result. A RESUME that finds nothing paused counts as a success.
async fn commands(console: &str, all: &[String]) -> Result<Vec<SimpleQueryMessage>, String> {
    let mut config: tokio_postgres::Config =
        console.parse().map_err(|_| "pgbouncer.console is not a valid connection string")?;
    config.dbname("pgbouncer").connect_timeout(COMMAND_LIMIT);
    let words =
        |e: tokio_postgres::Error| e.as_db_error().map_or_else(|| e.to_string(), |e| e.message().to_string());
    let (client, connection) = config.connect(NoTls).await.map_err(words)?;
    let talk = tokio::spawn(connection);
    let mut said = Ok(Vec::new());
    for text in all {
        said = match client.simple_query(text).await.map_err(words) {
            Err(why) if text.starts_with("RESUME") && why.contains("not paused") => Ok(Vec::new()),
            other => other,
        };
        if said.is_err() {
            break;
        }
    }
    talk.abort();
    said
}

/// Replaces a file atomically, keeping its owner and mode.
fn replace(path: &Path, text: &str) -> io::Result<()> {
    let new = path.with_extension("ini.new");
    let mut file = File::create(&new)?;
    match fs::metadata(path) {
        Ok(old) => {
            fs::set_permissions(&new, Permissions::from_mode(old.mode() & 0o777))?;
            chown(&new, Some(old.uid()), Some(old.gid()))?;
        }
        Err(_) => fs::set_permissions(&new, Permissions::from_mode(0o640))?,
    }
    file.write_all(text.as_bytes())?;
    file.sync_all()?;
    fs::rename(&new, path)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeMap;

    #[test]
    fn replacing_the_file_keeps_its_mode() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("tanist.ini");
        fs::write(&path, "old").unwrap();
        fs::set_permissions(&path, Permissions::from_mode(0o600)).unwrap();
        let databases = BTreeMap::from([("shop".to_string(), "pool_size=5".to_string())]);
        let leader = Address { host: "db2".to_string(), port: 5433 };
        replace(&path, &ini("demo", &leader, Some(&databases))).unwrap();
        let text = fs::read_to_string(&path).unwrap();
        let check = route::readable::END_SESSION_ON_STANDBY;
        let entry = format!("[databases]\nshop = host=db2 port=5433 connect_query='{check}' pool_size=5\n");
        assert!(text.ends_with(&entry), "{text}");
        assert_eq!(fs::metadata(&path).unwrap().mode() & 0o777, 0o600);
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
    }
}
