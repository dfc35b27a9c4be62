//! Probes the current state of the local server.

mod overload;
mod readers;
mod replay_lag;
mod stopped;
mod without_sql;

use std::cmp::Reverse;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI32, Ordering};
use std::time::{Duration, Instant};

use cluster::report::{LeaderReport, Leftovers, ServerReport, ServerState, StandbyProgress};
use cluster::standby_cluster::{Announcement, LinkSessions};
use cluster::write_check::ActivitySample;
use cluster::{Lsn, MemberId, Term, Timeline};
use guard::tree;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use os::sync::Mutex;
use tokio_postgres::SimpleQueryRow;

pub use self::readers::Draining;
use crate::archive::Archiver;
use crate::config::upstream;
use crate::error::{Error, Result};
use crate::instance::{FailureTracker, Instance, LastSeen, WalScanner};
use crate::layout::term_of_passfile;
use crate::observe::discarded;
use crate::observe::recovery::RecoveryProgress;
use crate::observe::reply_age::ReplyTracker;
use crate::observe::write_check::{Observation, WriteCheck};
use crate::programs::installed::InstalledVersion;
use crate::replication::failover_slots::FailoverSlots;
use crate::replication::pacing::{APPLICATION, Pacer};
use crate::replication::slot_copies::SlotCopies;
use crate::replication::sync_standbys::SyncStandbys;
use crate::roles;
use crate::settings::pending::{PENDING, PendingRestart};
use crate::sql::{SqlConnection, read, text};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ProbeResult {
    pub server: ServerReport,
    /// Present only on a primary.
    pub leading: Option<LeaderReport>,
    /// The postmaster is stopped, or neither accepts connections nor writes WAL; or clients cannot
    /// commit for a reason that a failover would remove.
    pub hung: bool,
    /// Milliseconds since the walreceiver's last message from the primary.
    pub wal_silent_ms: Option<u64>,
    /// Host and port of the server that WAL comes from.
    pub upstream: Option<(String, u16)>,
    observation: Observation,
}

/// The first probe must not wait long for a blocked login, because a new agent renews the guard's deadline
/// only after it.
const FIRST_PROBE_LIMIT: Duration = Duration::from_millis(500);

const STATUS_QUERY: &str = "SELECT pg_is_in_recovery() AS standby, \
    (SELECT system_identifier FROM pg_control_system()) AS sysid, \
    current_setting('server_version_num') AS version, \
    current_setting('synchronous_standby_names') AS rule, \
    current_setting('archive_command') AS archive_command, \
    CASE WHEN pg_is_in_recovery() THEN NULL ELSE pg_current_wal_flush_lsn() END AS flushed, \
    CASE WHEN pg_is_in_recovery() THEN NULL ELSE pg_walfile_name(pg_current_wal_lsn()) END AS file, \
    CASE WHEN pg_is_in_recovery() THEN pg_last_wal_receive_lsn() END AS received, \
    CASE WHEN pg_is_in_recovery() THEN pg_last_wal_replay_lsn() END AS replayed, \
    CASE WHEN pg_is_in_recovery() THEN pg_is_wal_replay_paused() END AS paused, \
    CASE WHEN pg_is_in_recovery() THEN (extract(epoch FROM pg_last_xact_replay_timestamp()) * 1000)::int8 END AS committed_at, \
    txid_snapshot_xmax(txid_current_snapshot()) AS completed_xid, pg_conf_load_time() AS config_loaded, \
    s.waiters, s.waiting_xid, s.has_writers, s.has_lock_waiters, \
    w.status, w.received_tli, w.conninfo, (extract(epoch FROM w.last_msg_send_time) * 1000)::int8 AS sent_at, \
    a.wait_event AS waits, \
    (w.last_msg_send_time <> w.last_msg_receipt_time OR w.last_msg_receipt_time > a.backend_start + interval '1 s') AS heard, \
    (extract(epoch FROM clock_timestamp() - w.last_msg_receipt_time) * 1000)::int8 AS silent \
    FROM (SELECT count(*) FILTER (WHERE wait_event = 'SyncRep') AS waiters, \
        min(backend_xid::text::int8) FILTER (WHERE wait_event = 'SyncRep') AS waiting_xid, \
        bool_or(backend_xid IS NOT NULL AND state NOT LIKE 'idle%') AS has_writers, \
        bool_or(wait_event_type = 'LWLock') AS has_lock_waiters \
        FROM pg_stat_get_activity(CASE WHEN pg_is_in_recovery() THEN 0 END)) AS s \
    LEFT JOIN pg_stat_wal_receiver w ON true \
    LEFT JOIN LATERAL pg_stat_get_activity(coalesce(w.pid, 0)) AS a ON true";

/// Wait events of a walreceiver that is not streaming yet. It awaits a reply or, in releases such as 15.20,
/// waits for the upstream to reach the requested position, which may never happen. Letter case varies by
/// version.
const CONNECTING_WAIT_EVENTS: [&str; 3] =
    ["WalReceiverUpstreamCatchup", "LibPQWalReceiverReceive", "LibPQWalReceiverConnect"];

const STANDBYS: &str = "SELECT r.application_name, r.state, r.sent_lsn, r.write_lsn, r.flush_lsn, r.replay_lsn, s.slot_name, \
    r.pid, r.usename, CASE WHEN r.sync_priority > 0 THEN r.usename END AS acknowledges_as, \
    {reply_time} AS reply_time, \
    (extract(epoch FROM r.replay_lag) * 1000)::int8 AS replay_lag \
    FROM pg_stat_replication r LEFT JOIN pg_replication_slots s ON s.active_pid = r.pid";

/// The components whose state a server probe reports or updates.
pub struct ProbedParts {
    pub failures: Arc<FailureTracker>,
    pub last_seen: Arc<LastSeen>,
    pub scanner: Arc<WalScanner>,
    pub pending: Arc<PendingRestart>,
    pub archiver: Arc<Archiver>,
    pub slot_copies: Arc<SlotCopies>,
    pub failover_slots: Arc<FailoverSlots>,
    pub sync: Arc<SyncStandbys>,
    pub pacer: Arc<Pacer>,
}

pub struct Prober {
    pg: Arc<Instance>,
    parts: ProbedParts,
    recovery: RecoveryProgress,
    installed: InstalledVersion,
    overload: overload::OverloadDetector,
    /// The connection that is kept between probes.
    probing: tokio::sync::Mutex<Option<Arc<SqlConnection>>>,
    /// Held from the start of a probe until its result is delivered.
    probe_order: tokio::sync::Mutex<()>,
    /// A running server has been probed before.
    has_probed: AtomicBool,
    /// Pid of the postmaster that answered the last probe, or 0.
    answered: AtomicI32,
    replies: Mutex<ReplyTracker>,
    upstream_clock: Mutex<replay_lag::UpstreamClock>,
    write_check: Mutex<WriteCheck>,
    missing_extensions: Mutex<Vec<String>>,
    leftovers: Mutex<Leftovers>,
    readers: readers::ReaderWatch,
}

impl Prober {
    pub(crate) fn new(pg: Arc<Instance>, parts: ProbedParts) -> Self {
        Self {
            recovery: RecoveryProgress::new(pg.clone()),
            pg,
            parts,
            installed: InstalledVersion::default(),
            overload: overload::OverloadDetector::default(),
            probing: tokio::sync::Mutex::default(),
            probe_order: tokio::sync::Mutex::default(),
            has_probed: AtomicBool::new(false),
            answered: AtomicI32::new(0),
            replies: Mutex::default(),
            upstream_clock: Mutex::default(),
            write_check: Mutex::default(),
            missing_extensions: Mutex::default(),
            leftovers: Mutex::default(),
            readers: readers::ReaderWatch::default(),
        }
    }

    /// Probes the server. Never fails: an unreachable server is reported in the result.
    pub async fn probe(&self) -> ProbeResult {
        let began = Instant::now();
        let mut probe = self.probe_server().await;
        let overloaded = self.overload.check(probe.server.postmaster_pid.cast_signed(), began.elapsed());
        probe.server.overloaded = overloaded;
        // Do not report an overloaded server as hung if its status query went unanswered, because the
        // overload can explain the timeouts.
        probe.hung &= !overloaded || probe.leading.is_some();
        probe.hung |= self.write_check.lock().advance(&self.pg, &mut probe.server, &probe.observation);
        self.recovery.note_work(&mut probe.server);
        self.parts.failures.recall_failure(&mut probe.server);
        probe.server.wal_damage = self.parts.scanner.damage();
        probe.server.warnings.extend(discarded::notices(&self.pg.site.dir));
        self.parts.archiver.report_archiving(&mut probe.server, probe.leading.as_mut());
        probe.server.missing_extensions.clone_from(&self.missing_extensions.lock());
        let leftovers = self.leftovers.lock().clone();
        probe.server.leftovers =
            if leftovers == Leftovers::default() { None } else { Some(Box::new(leftovers)) };
        probe.server.installed = self.installed.version(&self.pg.site.programs).await;
        probe
    }

    /// Probes the server and delivers the result before the next probe begins. Otherwise a report taken
    /// before a promotion could arrive after the promotion, and the agent would kill the new primary.
    pub async fn probe_in_order<T>(&self, deliver: impl FnOnce(ProbeResult) -> T) -> T {
        let _turn = self.probe_order.lock().await;
        deliver(self.probe().await)
    }

    /// The server-wide `synchronous_commit` that new sessions on the primary get, if it is known.
    pub fn synchronous_commit(&self) -> Option<String> {
        self.write_check.lock().synchronous_commit()
    }

    /// Changes `ServerReport::leftovers` for all later probes.
    pub fn update_leftovers(&self, change: impl FnOnce(&mut Leftovers)) {
        change(&mut self.leftovers.lock());
    }

    /// Sets `ServerReport::missing_extensions` for all later probes, including those of a stopped server.
    pub fn set_missing_extensions(&self, names: Vec<String>) {
        *self.missing_extensions.lock() = names;
    }

    async fn probe_server(&self) -> ProbeResult {
        // Querying the guard wakes three threads. Skip that if the last known postmaster is asleep, as a
        // healthy one nearly always is.
        let last = self.answered.swap(0, Ordering::Relaxed);
        let sleeps = last != 0 && tree::state_of(last) == Some('S');
        let postmaster = if sleeps {
            Some(last)
        } else {
            match self.pg.site.guard.status().await {
                Ok(status) => status.postmaster,
                Err(why) => return failed_probe(ServerState::Starting, 0, why.to_string()),
            }
        };
        if last != 0 && !sleeps && self.has_primary_crashed(postmaster) {
            // Report the crash at once, so that this member steps down. The end of WAL is read later, while
            // the store commits the next term.
            return failed_probe(ServerState::Starting, last.unsigned_abs(), String::new());
        }
        let Some(pid) = postmaster else { return self.probe_stopped().await };
        let mut kept = self.probing.lock().await;
        let was_connected = kept.is_some();
        let mut result = if self.has_probed.swap(true, Ordering::Relaxed) {
            self.query_server(&mut kept).await
        } else {
            let late = Error::Hung { what: "accept a connection", limit: FIRST_PROBE_LIMIT };
            tokio::time::timeout(FIRST_PROBE_LIMIT, self.query_server(&mut kept)).await.unwrap_or(Err(late))
        };
        if was_connected && result.as_ref().is_err_and(is_disconnect) {
            // Reconnect to find out whether only this session was terminated or the server is going down.
            *kept = None;
            result = self.query_server(&mut kept).await;
        }
        self.answered.store(if result.is_ok() { pid } else { 0 }, Ordering::Relaxed);
        *self.pg.shared.lock() =
            kept.as_ref().filter(|_| result.is_ok()).map(Arc::downgrade).unwrap_or_default();
        match result {
            Ok(mut probe) => {
                probe.server.postmaster_pid = pid.unsigned_abs();
                probe.hung |= !sleeps && tree::state_of(pid) == Some('T');
                self.parts.last_seen.remember(&probe.server);
                if probe.server.state == ServerState::Standby && probe.server.streaming.is_none() {
                    wake_postmaster(pid);
                }
                probe
            }
            Err(why) => {
                // A connection that still works is kept: the next one may find no free slot.
                kept.take_if(|_| matches!(why, Error::Hung { .. } | Error::Unreachable(_)));
                self.probe_without_sql(pid, &why).await
            }
        }
    }

    /// Whether the server was a primary at the last probe and has since died without the agent killing it. A
    /// postmaster without children counts as dead: after a backend crash, it lingers until it has freed the
    /// shared buffers.
    fn has_primary_crashed(&self, postmaster: Option<i32>) -> bool {
        let Some(sql) = self.pg.shared.lock().upgrade() else { return false };
        // Also require a closed connection, because the process list is incomplete while the agent is short
        // of file descriptors.
        self.parts.last_seen.report().state == ServerState::Primary
            && postmaster.is_none_or(|pid| sql.is_closed() && tree::pids(&self.pg.site.dir.pgdata()) == [pid])
    }

    async fn query_server(&self, kept: &mut Option<Arc<SqlConnection>>) -> Result<ProbeResult> {
        let features = self.pg.differences();
        kept.take_if(|sql| sql.is_closed());
        if kept.is_none() {
            let sql = self.pg.sql().await?;
            // Prepare the queries, because planning these views takes ten times as long as reading them.
            sql.prepare("tanist_one", STATUS_QUERY).await?;
            let reply_time = if features.reply_time { "r.reply_time" } else { "NULL::timestamptz" };
            sql.prepare("tanist_standbys", &STANDBYS.replace("{reply_time}", reply_time)).await?;
            sql.prepare("tanist_pending", PENDING).await?;
            self.parts.pending.note_reload();
            *kept = Some(Arc::new(sql));
        }
        let Some(sql) = kept else { return Err(Error::Unreachable("no connection".to_string())) };
        let ruled = self.parts.sync.rule_in_force();
        // One round trip for both queries, because each round trip wakes two processes.
        let rows = sql.rows("report its status", "EXECUTE tanist_one; EXECUTE tanist_standbys").await?;
        let (row, standbys) =
            rows.split_first().ok_or_else(|| Error::BadAnswer("the query returned no rows".to_string()))?;
        // PostgreSQL matches synchronous standbys by `application_name` alone, regardless of the role.
        for pid in standbys.iter().filter(|r| is_impostor(r)).filter_map(|r| read::<u32>(r, "pid")) {
            tracing::warn!(
                pid,
                "terminating a WAL sender: a standby cluster's role is acknowledging commits under \
                 a member's name"
            );
            sql.rows("terminate a WAL sender", &format!("SELECT pg_terminate_backend({pid})")).await?;
        }
        let copy_senders = standbys.iter().filter(|r| sends_a_copy(r)).filter_map(|r| read(r, "pid"));
        self.parts.pacer.pace(copy_senders.collect());
        let result = if text(row, "standby") == Some("t") {
            self.standby(row).await
        } else {
            self.primary(row, standbys)
        };
        let mut probe = result?;
        probe.server.links = link_sessions(standbys);
        if probe.leading.is_some() {
            let overridden =
                self.parts.sync.keep_in_force(ruled, text(row, "rule").unwrap_or_default()).await;
            probe.server.trouble = overridden.map(|why| why.to_string());
        } else if self.pg.pid_file_status() == "stopping" {
            // A smart shutdown refuses new clients, and would wait for this session indefinitely.
            let _ = self.pg.site.guard.signal(Signal::SIGINT as i32).await;
        }
        if probe.server.state == ServerState::Standby {
            self.readers.observe(sql, &mut probe.server).await;
        }
        (probe.server.pending_restart, probe.server.limit_falls) =
            self.parts.pending.pending_restart(sql).await?;
        probe.server.unsynced_slots = self.parts.failover_slots.unsynced();
        probe.server.pending_restart.extend(self.parts.slot_copies.uncopied_slots());
        probe.server.restart_restores_slots = self.parts.slot_copies.restart_restores_slots();
        let by_recovery_conf = !features.standby_signal && probe.server.streaming.is_some();
        if by_recovery_conf
            && upstream::has_delay(&self.pg.site.dir, self.pg.config().delay_s).is_ok_and(|has| !has)
        {
            probe.server.pending_restart.push("recovery_min_apply_delay".to_string());
        }
        Ok(probe)
    }

    async fn standby(&self, row: &SimpleQueryRow) -> Result<ProbeResult> {
        let replay: Lsn = read(row, "replayed").unwrap_or(Lsn::ZERO);
        let received: Lsn = read(row, "received").unwrap_or(Lsn::ZERO);
        let received_on = read(row, "received_tli").map(Timeline);
        let timeline = received_on.unwrap_or_else(|| self.parts.last_seen.report().lineage.timeline);
        let receives = is_streaming(text(row, "status"), text(row, "waits"), text(row, "heard"));
        self.parts.scanner.note_progress(timeline, received, if receives { replay } else { Lsn::ZERO });
        // A standby that receives the same damaged record again and again makes no progress.
        let streams = receives && self.parts.scanner.damage().is_none();
        // Without a stream, only a WAL scan gives the current timeline, because the control file lags behind
        // replay.
        let (lineage, end) = if streams {
            (self.pg.newest_lineage(received_on.unwrap_or(Timeline(0)))?, received.max(replay))
        } else {
            let scanned = self.parts.scanner.wal_end_from((replay > Lsn::ZERO).then_some(replay)).await?;
            (scanned.lineage, scanned.end)
        };
        let term = text(row, "conninfo").and_then(term_of_conninfo);
        let upstream = text(row, "conninfo").filter(|_| streams).and_then(server_of_conninfo);
        // Before streaming begins, this value is only the walreceiver's age.
        let wal_silent_ms = read(row, "silent").filter(|_| streams);
        let (mut clock, now) = (self.upstream_clock.lock(), Instant::now());
        if streams && let Some(sent_ms) = read(row, "sent_at") {
            clock.note_message(sent_ms, wal_silent_ms.unwrap_or(0), now);
        }
        let committed_ms = read(row, "committed_at").filter(|_| replay < end);
        let server = ServerReport {
            state: ServerState::Standby,
            sysid: system_identifier(row),
            version: read(row, "version").unwrap_or(0),
            lineage,
            end,
            replay,
            replay_paused: text(row, "paused") == Some("t"),
            replay_lag_ms: committed_ms.map_or(0, |at_ms| clock.age_ms(at_ms, now)),
            streaming: term.filter(|_| streams),
            ..ServerReport::default()
        };
        Ok(ProbeResult { server, wal_silent_ms, upstream, ..ProbeResult::default() })
    }

    fn primary(&self, row: &SimpleQueryRow, rows: &[SimpleQueryRow]) -> Result<ProbeResult> {
        let file = text(row, "file").and_then(|f| f.get(..8));
        let tli = file.and_then(|t| u32::from_str_radix(t, 16).ok()).map_or(Timeline(0), Timeline);
        let end = read(row, "flushed").unwrap_or(Lsn::ZERO);
        self.parts.scanner.note_flushed(end);
        self.parts.scanner.note_progress(tli, end, end);
        let server = ServerReport {
            state: ServerState::Primary,
            sysid: system_identifier(row),
            version: read(row, "version").unwrap_or(0),
            lineage: self.pg.newest_lineage(tli)?,
            end,
            replay: end,
            ..ServerReport::default()
        };
        let waiters = read(row, "waiters").unwrap_or(0);
        let replies = rows.iter().filter(|r| !is_impostor(r));
        let replies = replies.filter_map(|r| Some((progress(r)?, text(r, "reply_time"))));
        let standbys = one_per_member(self.replies.lock().with_ages(replies, Instant::now()));
        // `archive_command` reads as "(disabled)" while `archive_mode` is off. The archiving report starts
        // empty, and `Archiver` fills it in later.
        let archives =
            text(row, "archive_command").is_some_and(|command| self.pg.is_repository_command(command));
        let archiving = archives.then(Box::default);
        let leading = LeaderReport { end, standbys, waiters, archiving, ..LeaderReport::default() };
        let sample = read(row, "completed_xid").map(|completed_xid| ActivitySample {
            completed_xid,
            flushed: end,
            has_writers: text(row, "has_writers") == Some("t"),
            has_lock_waiters: text(row, "has_lock_waiters") == Some("t"),
        });
        let observation = Observation {
            sample,
            waiting_xid: read(row, "waiting_xid"),
            config_loaded: read(row, "config_loaded").unwrap_or_default(),
        };
        Ok(ProbeResult { server, leading: Some(leading), observation, ..ProbeResult::default() })
    }
}

/// Before PostgreSQL 16, a postmaster that reaps a walreceiver just before it sleeps does not start the next one until
/// something wakes it, which can take over 10 s (`ServerLoop` in postmaster.c). SIGCHLD has no other effect.
fn wake_postmaster(pid: i32) {
    let _ = kill(Pid::from_raw(pid), Signal::SIGCHLD);
}

/// SQLSTATE class 57P: the server ended the session.
fn is_disconnect(why: &Error) -> bool {
    matches!(why, Error::Unreachable(_))
        || matches!(why, Error::Sql { sqlstate, .. } if sqlstate.starts_with("57P"))
}

fn link_sessions(senders: &[SimpleQueryRow]) -> Option<Box<LinkSessions>> {
    let mut sessions = LinkSessions::default();
    for row in senders {
        let Some(role) = text(row, "usename").filter(|role| roles::is_link_role(role)) else { continue };
        if let Some(announcement) = text(row, "application_name").and_then(Announcement::parse) {
            sessions.announcement = Some(announcement);
        } else if matches!(text(row, "state"), Some("streaming" | "catchup" | "backup")) {
            sessions.streaming.insert(role.to_string());
        }
    }
    (sessions != LinkSessions::default()).then(|| Box::new(sessions))
}

fn is_impostor(row: &SimpleQueryRow) -> bool {
    text(row, "acknowledges_as").is_some_and(roles::is_link_role)
}

/// Whether the walsender serves a member's clone. Operators' own backups are not throttled.
fn sends_a_copy(row: &SimpleQueryRow) -> bool {
    text(row, "state") == Some("backup") && text(row, "application_name") == Some(APPLICATION)
}

fn failed_probe(state: ServerState, postmaster_pid: u32, why: String) -> ProbeResult {
    let trouble = (!why.is_empty()).then_some(why);
    ProbeResult {
        server: ServerReport { state, postmaster_pid, trouble, ..ServerReport::default() },
        ..ProbeResult::default()
    }
}

/// Whether a walreceiver really receives WAL. PostgreSQL shows `streaming` from its start, even if its
/// request is pending or about to be refused. Until the first message, its send and receipt times are equal.
fn is_streaming(status: Option<&str>, waits: Option<&str>, heard: Option<&str>) -> bool {
    let before = |wait: &str| CONNECTING_WAIT_EVENTS.iter().any(|name| name.eq_ignore_ascii_case(wait));
    status == Some("streaming") && heard == Some("t") && !waits.is_some_and(before)
}

/// The term of the password file named in `conninfo`.
fn term_of_conninfo(conninfo: &str) -> Option<Term> {
    term_of_passfile(value_of(conninfo, "passfile=")?)
}

/// Host and port that a conninfo leads to.
fn server_of_conninfo(conninfo: &str) -> Option<(String, u16)> {
    let (host, port) = (value_of(conninfo, "host=")?, value_of(conninfo, "port=")?);
    Some((host.to_string(), port.parse().ok()?))
}

fn value_of<'a>(conninfo: &'a str, key: &str) -> Option<&'a str> {
    let value = conninfo.split_whitespace().find_map(|pair| pair.strip_prefix(key))?;
    Some(value.trim_matches('\''))
}

fn progress(row: &SimpleQueryRow) -> Option<StandbyProgress> {
    let member: MemberId = read(row, "application_name")?;
    let own_slot = text(row, "slot_name") == Some(member.slot_name().as_str());
    let lsn = |column| read(row, column).unwrap_or(Lsn::ZERO);
    Some(StandbyProgress {
        streaming: text(row, "state") == Some("streaming") && own_slot,
        sent: lsn("sent_lsn"),
        write: lsn("write_lsn"),
        flush: lsn("flush_lsn"),
        replay: lsn("replay_lsn"),
        reply_age_ms: 0,
        replay_lag_ms: read(row, "replay_lag").unwrap_or(0),
        replay_rate: 0,
        member,
    })
}

/// Keeps the most advanced WAL sender of each member. If a host disappears while its sender has unacknowledged
/// data but is not streaming yet, that sender remains until TCP gives up, which takes about 15 minutes.
fn one_per_member(mut senders: Vec<StandbyProgress>) -> Vec<StandbyProgress> {
    senders.sort_by_key(|sender| (sender.member.clone(), Reverse((sender.streaming, sender.flush))));
    senders.dedup_by(|later, first| later.member == first.member);
    senders
}

/// SQL returns the identifier as a `bigint`, which is negative if `initdb` ran after January 2038.
fn system_identifier(row: &SimpleQueryRow) -> u64 {
    read(row, "sysid").map_or(0, i64::cast_unsigned)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn conninfo_yields_host_port_and_term() {
        let text = "user=x passfile='/n2/secrets/repl-t7.pass' host=10.0.0.1 port=5432 hostaddr=";
        assert_eq!(server_of_conninfo(text), Some(("10.0.0.1".to_string(), 5432)));
        assert_eq!(term_of_conninfo(text), Some(Term(7)));
        assert_eq!(server_of_conninfo("host='::1'"), None);
    }

    #[test]
    fn connecting_walreceiver_does_not_count_as_streaming() {
        let streaming = |waits, heard| is_streaming(Some("streaming"), waits, heard);
        assert!(streaming(Some("WalReceiverMain"), Some("t")));
        assert!(streaming(None, Some("t")), "it is at work");
        assert!(!streaming(Some("WalReceiverMain"), Some("f")), "it is about to be refused");
        assert!(!streaming(None, None), "it has ended meanwhile");
        assert!(!is_streaming(Some("waiting"), None, Some("t")) && !is_streaming(None, None, None));
        // These wait events mean that streaming has not begun, even if messages arrived on an earlier
        // timeline. PostgreSQL 17 changed the spelling of the first to the second.
        for wait in ["LibPQWalReceiverReceive", "LibpqwalreceiverReceive", "WalReceiverUpstreamCatchup"] {
            assert!(!streaming(Some(wait), Some("t")), "{wait}");
        }
    }
}
