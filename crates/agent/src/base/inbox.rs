//! What background tasks leave for the main loop, which puts it into the next report or snapshot.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, PoisonError, RwLock};
use std::time::{Duration, Instant};

use api::certificates::FileExpiry;
use api::routers::RouterStatus;
use cluster::rds::observation::FleetObservation;
use cluster::report::{Checkup, Examination, Notified, Outage, Report};
use cluster::{NodeId, Problem};
use failover::rds::Ages;
use os::sync::Mutex;

use super::failing_proxies::FailingProxies;
use super::job_progress::JobProgress;

/// An agent that still cannot start has repeated its error within this time.
const START_ERROR_AGE_MAX: Duration = Duration::from_secs(90);
/// The maximum age of an RDS observation in a report. The elapsed times in an older one would be out of date.
const OBSERVATION_AGE_MAX: Duration = Duration::from_secs(1);

/// The fields of `ServerReport` that the periodic checks decide. They apply to a stopped server too.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Fitness {
    pub cannot_serve: Option<String>,
    pub sorts_differently: bool,
    pub cannot_lead: bool,
}

#[derive(Debug, Default)]
pub struct Inbox {
    pub(crate) cpu_limited: AtomicBool,
    /// The service is being stopped, so this member should not become the primary.
    pub(crate) stopping: AtomicBool,
    pub(crate) failing_proxies: FailingProxies,
    /// The result of the last periodic checks, for the next report.
    pub(crate) checkup: Mutex<Option<Box<Checkup>>>,
    /// The newest result of the costly checks, by this agent or another.
    pub(crate) examination: Mutex<Option<Examination>>,
    /// The lasting failures to send notifications or pings.
    pub(crate) delivery_problems: Mutex<Vec<Problem>>,
    /// On the primary, the problems with other clusters.
    pub(crate) site_problems: Mutex<Vec<Problem>>,
    /// Set by a successful `tanist notify`.
    pub(crate) delivery_tested: AtomicBool,
    /// This host's virtual IPs, and whether it has each.
    pub(crate) virtual_ips: Mutex<BTreeMap<String, bool>>,
    pub(crate) silent_routers: Mutex<Vec<String>>,
    pub(crate) routers: Mutex<Arc<[RouterStatus]>>,
    /// How the `pre_promote` hook last failed.
    pub(crate) hook_failure: Mutex<Option<String>>,
    /// Why other agents could not start, and when they said so.
    pub(crate) start_errors: Mutex<BTreeMap<NodeId, (String, Instant)>>,
    /// When this member last saw the cluster accept writes, in Unix milliseconds; 0 if never. It survives a restart.
    pub(crate) writable_ms: AtomicU64,
    pub(crate) outage: Mutex<Option<Box<Outage>>>,
    pub(crate) fitness: Mutex<Fitness>,
    /// What is known about this member's copy of the database.
    pub(crate) ledger: Mutex<verify::ledger::Ledger>,
    pub(crate) jobs: JobProgress,
    pub(crate) notified: Mutex<Option<Box<Notified>>>,
    /// What the periodic checks have read of this host's certificates.
    pub expiries: Mutex<Vec<FileExpiry>>,
    /// Why the API does not use one of its files.
    pub api_file_problem: Mutex<Option<String>>,
    observed: RwLock<Option<(FleetObservation, Ages, Instant)>>,
}

impl Inbox {
    /// Stores an RDS observation for the next report.
    pub fn observe(&self, observation: FleetObservation, ages: Ages) {
        *self.observed.write().unwrap_or_else(PoisonError::into_inner) =
            Some((observation, ages, Instant::now()));
    }

    /// The last RDS observation, if it is recent.
    #[must_use]
    pub fn observed(&self) -> Option<(FleetObservation, Ages)> {
        let last = self.observed.read().unwrap_or_else(PoisonError::into_inner).clone();
        last.filter(|(.., at)| at.elapsed() < OBSERVATION_AGE_MAX)
            .map(|(observation, ages, _)| (observation, ages))
    }

    pub(crate) fn note_start_error(&self, node: &NodeId, why: &str) {
        const CHARS_MAX: usize = 300;
        let why = why.chars().take(CHARS_MAX).collect::<String>().replace(char::is_control, " ");
        self.start_errors.lock().insert(node.clone(), (why, Instant::now()));
    }

    /// A heartbeat ends an earlier start error.
    pub(super) fn current_start_errors(
        &self,
        reports: &BTreeMap<NodeId, (Report, u64)>,
    ) -> BTreeMap<NodeId, String> {
        let mut errors = self.start_errors.lock();
        errors.retain(|node, (_, at)| {
            let silence = reports.get(node).map_or(Duration::MAX, |(_, age)| Duration::from_millis(*age));
            at.elapsed() < silence.min(START_ERROR_AGE_MAX)
        });
        errors.iter().map(|(node, (why, _))| (node.clone(), why.clone())).collect()
    }
}
