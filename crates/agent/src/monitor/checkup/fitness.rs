//! Decides whether this member could serve the applications as the primary, from the check of its databases and
//! the findings of the other members. Elections rely on the result, so it must be known before they begin.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use api::diagnostics::{Collation, DatabaseDiagnostics};
use cluster::command::Kind;
use cluster::report::{Checkup, Report, ServerState};
use cluster::state::Phase;
use cluster::{NodeId, Problem};
use failover::forecast::ALIVE_MS;
use postgres::LocalServer;
use postgres::collations::ChangedCollation;
use postgres::databases::{DatabaseCheck, Hints};
use postgres::extensions::Libraries;

use crate::base::inbox::Fitness;
use crate::base::snapshot::{SharedSnapshot, Snapshot};

/// Limits each list in a heartbeat.
const ITEMS_MAX: usize = 64;
/// A standby that lags by more may still list the libraries of extensions that were dropped long ago.
const LIBRARIES_LAG_MS_MAX: u64 = 60_000;
/// No database is checked for this long after a change of primary has begun. One that lasts longer may be waiting
/// for a repair, which the check must notice.
const ELECTION_PAUSE: Duration = Duration::from_secs(10);

/// The problems with which a member can serve reads, but not writes: a missing virtual IP, a failing `pre_promote` hook,
/// and `default_transaction_read_only`.
const BAD_FOR_A_PRIMARY: &[&str] = &["TAN0523", "TAN0663", "TAN0781"];

pub(super) struct FitnessCheck {
    me: NodeId,
    check: DatabaseCheck,
    /// As of the latest round, and as of the last check.
    observed: Situation,
    checked: Option<Situation>,
    election_began: Option<Instant>,
}

/// What the reports say. Any change is a reason to check at once.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Situation {
    hints: Hints,
    /// This member is the primary and has a collation version mismatch.
    must_reindex: bool,
    /// The databases that refuse logins on every other member too. They are no reason to prefer one.
    refusing_everywhere: BTreeSet<u32>,
    /// From the last checkup that a primary has sent.
    primary_versions: BTreeSet<String>,
    primary_libc_version: Option<String>,
}

impl FitnessCheck {
    pub(super) fn new(me: NodeId) -> Self {
        let observed = Situation::default();
        Self { me, check: DatabaseCheck::default(), observed, checked: None, election_began: None }
    }

    /// Takes note of the latest reports, and returns whether a check is urgent.
    pub(super) fn observe(&mut self, snapshot: &Snapshot) -> bool {
        if snapshot.state.leadership.phase == Phase::Open {
            self.election_began = None;
        } else {
            self.election_began.get_or_insert_with(Instant::now);
        }
        let own = snapshot.reports.get(&self.me).and_then(|(report, _)| report.server.as_ref());
        let Some(own) = own.filter(|server| is_running(server.state)) else { return false };
        if self.is_paused() {
            return false;
        }
        let checkups: Vec<&Checkup> = self.others(snapshot).filter_map(|r| r.checkup.as_deref()).collect();
        let suspects = checkups.iter().flat_map(|c| c.refusing_databases.union(&c.mismatched_databases));
        self.observed.hints =
            Hints { postmaster_pid: own.postmaster_pid, suspects: suspects.copied().collect() };
        self.observed.must_reindex = own.state == ServerState::Primary && own.sorts_differently;
        let mut refusing = checkups.first().map(|c| c.refusing_databases.clone()).unwrap_or_default();
        refusing.retain(|oid| checkups.iter().all(|c| c.refusing_databases.contains(oid)));
        self.observed.refusing_everywhere = refusing;
        if snapshot.state.is_led_by(&self.me) {
            self.observed.primary_versions.clear();
            self.observed.primary_libc_version = None;
        } else if let Some(checkup) = self.primary(snapshot).and_then(|report| report.checkup.as_ref()) {
            self.observed.primary_versions.clone_from(&checkup.mismatched_versions);
            self.observed.primary_libc_version.clone_from(&checkup.libc_version);
        }
        self.check.has_backlog() || self.checked.as_ref() != Some(&self.observed)
    }

    /// Checks the databases that are due, and the libraries of the extensions.
    pub(super) async fn run(&mut self, local: &LocalServer, shared: &SharedSnapshot) {
        if self.is_paused() {
            return;
        }
        let snapshot = shared.snapshot();
        self.checked = Some(self.observed.clone());
        let primary_accepts_logins = self.primary(&snapshot).is_some_and(|report| report.leading.is_some());
        if let Err(why) = self.check.run(&local.pg, self.observed.hints.clone(), primary_accepts_logins).await
        {
            tracing::debug!(%why, "could not check the databases");
            return;
        }
        match self.check.missing_extensions(self.reported_libraries(&snapshot)).await {
            Ok(names) => local.prober.set_missing_extensions(names.into_iter().take(ITEMS_MAX).collect()),
            Err(why) => tracing::debug!(%why, "could not check the libraries of extensions"),
        }
    }

    /// On the primary, the databases with a collation version mismatch, those with the most indexes first.
    pub(super) fn databases_to_reindex(&self) -> Vec<DatabaseDiagnostics> {
        let mut all = Vec::new();
        if !self.observed.must_reindex {
            return all;
        }
        for database in self.check.databases().values() {
            let mismatch = database.mismatch();
            let convert = |ChangedCollation { name, recorded, actual }| Collation { name, recorded, actual };
            if !mismatch.collations.is_empty() {
                all.push(DatabaseDiagnostics {
                    name: database.name().to_string(),
                    collations: mismatch.collations.into_iter().map(convert).collect(),
                    indexes: mismatch.indexes,
                    index_count: mismatch.index_count,
                    ..DatabaseDiagnostics::default()
                });
            }
        }
        all.sort_by_key(|database| std::cmp::Reverse(database.index_count));
        all
    }

    /// Adds what the other members need to `checkup`, and returns the verdict on this one.
    pub(super) fn conclude(&self, checkup: &mut Checkup) -> Fitness {
        let mut cannot_serve = self.check.refusal().map(|why| format!("logins fail: {why}"));
        for (oid, database) in self.check.databases() {
            if let Some(why) = database.refusal()
                && checkup.refusing_databases.len() < ITEMS_MAX
            {
                checkup.refusing_databases.insert(*oid);
                if cannot_serve.is_none() && !self.observed.refusing_everywhere.contains(oid) {
                    cannot_serve = Some(format!("logins to database {} fail: {why}", database.name()));
                }
            }
            for collation in database.mismatch().collations {
                // Every member sees a mismatch of the default collation without a hint.
                if !collation.name.is_empty() && checkup.mismatched_databases.len() < ITEMS_MAX {
                    checkup.mismatched_databases.insert(*oid);
                }
                if checkup.mismatched_versions.len() < ITEMS_MAX {
                    checkup.mismatched_versions.insert(collation.actual);
                }
            }
        }
        checkup.libraries = self.check.libraries().into_iter().take(ITEMS_MAX).collect();
        checkup.libc_version = self.check.libc_version().map(String::from);
        // If no version is recorded, the primary's C library is taken to have built the indexes.
        if let (Some(own), Some(primary)) = (&checkup.libc_version, &self.observed.primary_libc_version)
            && own != primary
        {
            checkup.mismatched_versions.insert(own.clone());
        }
        let sorts_differently = !checkup.mismatched_versions.is_empty();
        checkup.sorts_like_primary =
            sorts_differently && checkup.mismatched_versions.is_subset(&self.observed.primary_versions);
        // Names of databases are untrusted, and this text reaches terminals.
        let cannot_serve = cannot_serve.map(|why| why.replace(char::is_control, "\u{fffd}"));
        let is_bad =
            |found: &Problem| found.subject == self.me.as_str() && BAD_FOR_A_PRIMARY.contains(&&*found.code);
        Fitness { cannot_serve, sorts_differently, cannot_lead: checkup.problems.iter().any(is_bad) }
    }

    fn is_paused(&self) -> bool {
        let is_complete = self.checked.is_some() && !self.check.has_backlog();
        is_complete && self.election_began.is_some_and(|began| began.elapsed() < ELECTION_PAUSE)
    }

    /// The recent reports of the other data members whose servers run.
    fn others<'a>(&self, snapshot: &'a Snapshot) -> impl Iterator<Item = &'a Report> {
        snapshot.reports.iter().filter_map(move |(node, (report, age))| {
            let has_databases = snapshot.state.members.get(node)?.kind == Kind::Data;
            let is_current = *age < ALIVE_MS && is_running(report.server.as_ref()?.state);
            (*node != self.me && has_databases && is_current).then_some(report)
        })
    }

    fn primary<'a>(&self, snapshot: &'a Snapshot) -> Option<&'a Report> {
        self.others(snapshot).find(|report| snapshot.state.is_led_by(&report.member.node))
    }

    /// The libraries that the other standbys have found in their databases.
    fn reported_libraries(&self, snapshot: &Snapshot) -> Libraries {
        let mut libraries = Libraries::new();
        for report in self.others(snapshot) {
            if let (Some(server), Some(checkup)) = (&report.server, &report.checkup)
                && server.state == ServerState::Standby
                && server.replay_lag_ms < LIBRARIES_LAG_MS_MAX
            {
                libraries.extend(checkup.libraries.clone());
            }
        }
        libraries
    }
}

fn is_running(state: ServerState) -> bool {
    matches!(state, ServerState::Primary | ServerState::Standby)
}
