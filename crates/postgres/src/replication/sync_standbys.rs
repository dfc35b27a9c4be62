//! Changes `synchronous_standby_names` on the primary, and proves that the change has taken effect.
//!
//! The proof is a barrier: a WAL record that the standbys must flush. It is checked by the walsenders' flush
//! positions, because a statement can return without having been replicated. Each probe also compares the
//! setting with the last applied rule, since the files may be edited. The `failover` crate chooses the rule.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use cluster::{Lsn, MemberId, SyncRule};
use os::sync::Mutex;

use crate::config::{NOBODY, write_nobody, write_rule};
use crate::error::{Error, Result};
use crate::instance::{Instance, POLL, poll_since};
use crate::layout::NodeDir;
use crate::replication::slots::ensure_slots_for;
use crate::settings::ConfigManager;
use crate::sql::{SqlConnection, read, text};

/// A walsender that has not confirmed a change of `synchronous_standby_names` after this long is terminated.
pub const LAGGING_LIMIT: Duration = Duration::from_secs(2);
/// Timeout for confirming a change of `synchronous_standby_names`. After it, the change fails and the agent
/// decides again.
pub const CHANGE_LIMIT: Duration = Duration::from_secs(15);

struct WalSender {
    pid: u32,
    member: Option<MemberId>,
    flush: Lsn,
}

/// The synchronous replication rule last written to `tanist.sync.conf` and seen in effect on the server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AppliedRule {
    rule: SyncRule,
    /// The last probe found a `synchronous_standby_names` that differs from `rule`.
    overridden: bool,
}

/// How long to wait for a reload to become visible.
const RELOAD_LIMIT: Duration = Duration::from_secs(5);
/// A reload usually takes milliseconds. After this long, the value is probably overridden.
const OVERRIDDEN_AFTER: Duration = Duration::from_millis(100);

/// Sets, verifies and enforces `synchronous_standby_names`.
pub struct SyncStandbys {
    pg: Arc<Instance>,
    settings: Arc<ConfigManager>,
    /// The synchronous replication rule that the server must run with.
    in_force: Mutex<Option<AppliedRule>>,
    acks_min: Mutex<u32>,
}

impl SyncStandbys {
    pub(crate) fn new(pg: Arc<Instance>, settings: Arc<ConfigManager>) -> Self {
        Self { pg, settings, in_force: Mutex::default(), acks_min: Mutex::default() }
    }

    /// Sets the minimum number of standby acknowledgments. A `SyncRule` that requires fewer blocks all client
    /// commits.
    pub fn require_acks(&self, acks: u32) {
        *self.acks_min.lock() = acks;
    }

    /// Whether clients can commit under `rule`.
    #[must_use]
    pub fn suffices(&self, rule: &SyncRule) -> bool {
        rule.acks() >= *self.acks_min.lock()
    }

    fn setting(&self, rule: &SyncRule) -> String {
        if self.suffices(rule) { rule.to_setting() } else { NOBODY.to_string() }
    }

    /// Writes a WAL record, waits up to `limit` for the rule's quorum to flush it, and returns its end.
    pub async fn barrier(&self, rule: &SyncRule, limit: Duration) -> Result<Lsn> {
        let _committing = self.pg.own_commits.read().await;
        replicate_record(&self.pg.sql().await?, rule, limit).await
    }

    /// Like `barrier`, but reuses the probe's connection. This saves a login right after a promotion, while
    /// clients are waiting, although a slow flush then delays the probe.
    pub async fn opening_barrier(&self, rule: &SyncRule, limit: Duration) -> Result<Lsn> {
        replicate_record(&*self.pg.shared_sql().await?, rule, limit).await
    }

    /// Applies the new synchronous replication rule on every walsender. Returns a position up to which that
    /// rule's quorum has flushed all WAL.
    ///
    /// This writes two marker WAL records (barriers). Waiting for the first ensures that all walsenders have
    /// the new setting, and only then is the second written. A single barrier would be unsafe: in a change
    /// from `ANY 1` to `ANY 2`, a stalled walsender with the old setting could release a later commit that
    /// only one standby has.
    pub async fn change_rule(&self, from: &SyncRule, to: &SyncRule) -> Result<Lsn> {
        self.load(None, to).await?;
        // Connect again. Unlike the previous connection's backend, this one is certain to be forked after the
        // postmaster has signaled all its children to reload.
        let sql = self.pg.sql().await?;
        self.note_in_force(to);
        if from.is_leader_only() && !to.is_leader_only() {
            // Commits wait for standbys only once the checkpointer has set `sync_standbys_defined`. Running a
            // checkpoint ensures that it has.
            self.pg.checkpoint().await?;
        }
        let named: BTreeSet<&MemberId> = from.standbys().union(to.standbys()).collect();
        let began = Instant::now();
        configuration_barrier(&sql, &named, began).await?;
        let lsn = write_barrier_record(&sql).await?;
        while !acked(&senders(&sql).await?, to, lsn) {
            check_deadline(began)?;
            tokio::time::sleep(POLL).await;
        }
        Ok(lsn)
    }

    /// Writes `tanist.sync.conf`; `None` blocks all commits. Clears the applied rule first, so that a
    /// concurrent probe cannot write it back.
    pub(crate) fn write_names(&self, dir: &NodeDir, rule: Option<&SyncRule>) -> Result<bool> {
        *self.in_force.lock() = None;
        self.write_file(dir, rule)
    }

    fn write_file(&self, dir: &NodeDir, rule: Option<&SyncRule>) -> Result<bool> {
        match rule.filter(|rule| self.suffices(rule)) {
            Some(rule) => write_rule(dir, rule, self.pg.differences(), self.pg.site.run_as),
            None => write_nobody(dir, self.pg.site.run_as),
        }
    }

    pub(crate) fn note_in_force(&self, rule: &SyncRule) {
        *self.in_force.lock() = Some(AppliedRule { rule: rule.clone(), overridden: false });
    }

    /// If the server's `synchronous_standby_names` (`found`) is not the applied rule, rewrites the files and
    /// returns an error. `before` is the rule from before the query, so that a concurrent change is not
    /// mistaken for an override.
    pub(crate) async fn keep_in_force(&self, before: Option<AppliedRule>, found: &str) -> Option<Error> {
        let before = before?;
        let overridden = found != self.setting(&before.rule);
        self.in_force.lock().as_mut().filter(|now| **now == before)?.overridden = overridden;
        if !overridden {
            return None;
        }
        let trouble = Error::Overridden { name: "synchronous_standby_names", found: found.to_string() };
        if !before.overridden {
            tracing::error!("{trouble}; rewriting the configuration files");
        }
        if let Err(why) = self.rewrite_files().await {
            tracing::debug!(%why, "could not restore synchronous_standby_names yet");
        }
        Some(trouble)
    }

    /// Rewrites the configuration files and always reloads, because an edit may have been undone without a
    /// reload.
    async fn rewrite_files(&self) -> Result<()> {
        if let Some(now) = &*self.in_force.lock() {
            self.write_file(&self.pg.site.dir, Some(&now.rule))?;
        }
        self.settings.keep_configured(true).await
    }

    /// Applies a term's first synchronous replication rule. There is no need to wait for the walsenders to
    /// reload, because one that still has the `NOBODY` placeholder releases no commit.
    pub(crate) async fn apply_first_rule(&self, sql: &SqlConnection, rule: &SyncRule) -> Result<()> {
        self.load(Some(sql), rule).await?;
        self.note_in_force(rule);
        Ok(())
    }

    /// Writes `synchronous_standby_names`, reloads, and waits until `session` shows the new value. Without a
    /// session, checks on new connections.
    async fn load(&self, session: Option<&SqlConnection>, rule: &SyncRule) -> Result<()> {
        let names = self.setting(rule);
        ensure_slots_for(&self.pg, rule).await?;
        self.write_names(&self.pg.site.dir, Some(rule))?;
        // Reload even if the file is unchanged: the agent that wrote it may have died before reloading.
        self.pg.reload().await?;
        let (began, mut rewritten) = (Instant::now(), false);
        loop {
            let sql = match session {
                Some(sql) => sql,
                None => &self.pg.sql().await?,
            };
            let found = sql.value("show synchronous_standby_names", "SHOW synchronous_standby_names").await?;
            if found == names {
                return Ok(());
            }
            if began.elapsed() > RELOAD_LIMIT {
                return Err(Error::Overridden { name: "synchronous_standby_names", found });
            }
            // The reload may have activated an earlier manual edit of `tanist.conf`.
            if began.elapsed() > OVERRIDDEN_AFTER && !rewritten {
                rewritten = self.settings.keep_configured(false).await.is_ok();
            }
            poll_since(began).await;
        }
    }

    pub(crate) fn rule_in_force(&self) -> Option<AppliedRule> {
        self.in_force.lock().clone()
    }
}

/// Waits until the walsenders of the `named` members have loaded the new settings. A walsender has done so
/// once its flush position covers a WAL record written after the reload. A lagging walsender is terminated,
/// and its replacement starts with the new settings.
async fn configuration_barrier(
    sql: &SqlConnection,
    named: &BTreeSet<&MemberId>,
    began: Instant,
) -> Result<()> {
    let lsn = write_barrier_record(sql).await?;
    loop {
        let all = senders(sql).await?;
        let behind =
            all.iter().find(|s| s.member.as_ref().is_some_and(|m| named.contains(m)) && s.flush < lsn);
        match behind {
            None => return Ok(()),
            Some(s) if began.elapsed() > LAGGING_LIMIT => {
                sql.rows("terminate a WAL sender", &format!("SELECT pg_terminate_backend({})", s.pid))
                    .await?;
            }
            Some(_) => {}
        }
        check_deadline(began)?;
        tokio::time::sleep(POLL).await;
    }
}

fn check_deadline(began: Instant) -> Result<()> {
    if began.elapsed() > CHANGE_LIMIT {
        return Err(Error::Hung { what: "apply synchronous_standby_names", limit: CHANGE_LIMIT });
    }
    Ok(())
}

fn acked(senders: &[WalSender], rule: &SyncRule, lsn: Lsn) -> bool {
    rule.is_acked_by(senders.iter().filter(|s| s.flush >= lsn).filter_map(|s| s.member.as_ref()))
}

async fn replicate_record(sql: &SqlConnection, rule: &SyncRule, limit: Duration) -> Result<Lsn> {
    let lsn = write_barrier_record(sql).await?;
    let began = Instant::now();
    while !acked(&senders(sql).await?, rule, lsn) {
        if began.elapsed() > limit {
            return Err(Error::Hung { what: "receive acknowledgments from the synchronous standbys", limit });
        }
        tokio::time::sleep((began.elapsed() / 32).clamp(POLL / 2, POLL * 5)).await;
    }
    Ok(lsn)
}

/// Writes a WAL record and returns a position after its commit. The standbys' replies also release commits
/// that were waiting before a rule change.
async fn write_barrier_record(sql: &SqlConnection) -> Result<Lsn> {
    let what = "write a barrier record to the WAL";
    match sql.rows(what, "SELECT pg_logical_emit_message(true, 'tanist', 'barrier')").await {
        // A nontransactional message needs no transaction ID, but is slower, because it leaves the flush to
        // the WAL writer.
        Err(why) if why.is_wraparound() => {
            sql.rows(what, "SELECT pg_logical_emit_message(false, 'tanist', 'barrier')").await?
        }
        written => written?,
    };
    let rows = sql.rows(what, "SELECT pg_current_wal_insert_lsn() AS lsn").await?;
    rows.first()
        .and_then(|r| read(r, "lsn"))
        .ok_or_else(|| Error::BadAnswer("the query returned no LSN".to_string()))
}

/// Lists the walsenders. `member` is set only if the walsender uses that member's own slot.
async fn senders(sql: &SqlConnection) -> Result<Vec<WalSender>> {
    // Call the functions directly, because this query is polled and their views take much longer to plan.
    let query = "SELECT pid, flush_lsn, (SELECT application_name FROM pg_stat_get_activity(w.pid)), \
        (SELECT slot_name FROM pg_get_replication_slots() WHERE active_pid = w.pid LIMIT 1) \
        FROM pg_stat_get_wal_senders() w";
    let rows = sql.rows("list its WAL senders", query).await?;
    let sender = |row| {
        let member: Option<MemberId> = read(row, "application_name");
        let own_slot = |m: &MemberId| text(row, "slot_name") == Some(m.slot_name().as_str());
        Some(WalSender {
            pid: read(row, "pid")?,
            member: member.filter(own_slot),
            flush: read(row, "flush_lsn").unwrap_or(Lsn::ZERO),
        })
    };
    Ok(rows.iter().filter_map(sender).collect())
}
