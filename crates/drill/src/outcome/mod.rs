//! What a drill came to: the document that `--json` prints, and of which the
//! report is made. Every figure in either is here.

pub mod assemble;
pub mod statistics;
pub mod verify;

use std::collections::BTreeMap;

use serde::Serialize;

use crate::monitor::LeaderSample;
use crate::outcome::statistics::{Latency, TimeSlice};
use crate::outcome::verify::{MemberFindings, StaleReads};
use crate::plan::{Plan, Step};
use crate::traffic::request::RequestRecord;

/// The document.
#[derive(Clone, Debug, Default, Serialize)]
pub struct DrillReport {
    /// `pass` or `fail`.
    pub verdict: &'static str,
    /// Limits that were not met, and invariants that were broken, in words.
    pub misses: Vec<String>,
    /// Acknowledged writes.
    pub acknowledged: u64,
    /// Acknowledged writes that some member lacks.
    pub lost: u64,
    /// By step: the longest time without an acknowledged write, milliseconds.
    pub gaps_ms: BTreeMap<String, u64>,
    /// Requests that were not answered as they should be.
    pub errors: RequestErrors,
    /// The cluster was whole again in the end.
    pub healed: bool,
    /// When the load began, Unix milliseconds.
    pub began_ms: u64,
    /// For how long it ran, milliseconds.
    pub took_ms: u64,
    /// What was broken, in order.
    pub steps: Vec<StepResult>,
    /// What was not, and why.
    pub left_out: Vec<SkippedStep>,
    /// Requests that were answered.
    pub answered: u64,
    /// Of writes.
    pub write_latency: Latency,
    /// Of reads.
    pub read_latency: Latency,
    /// What each member held in the end.
    pub members: Vec<MemberFindings>,
    /// How old what reads showed was.
    pub stale: StaleReads,
    /// What was played.
    pub plan: Plan,
    /// Where.
    pub environment: Environment,
    /// What the drill itself took.
    pub overhead: Overhead,
    /// The command that does it again.
    pub again: String,
    /// Who led, from when on.
    pub terms: Vec<LeaderSample>,
    /// What the cluster says happened, and why.
    pub events: Vec<ClusterEvent>,
    /// When no write was acknowledged for longer than the load explains: from and to, milliseconds since it began.
    pub away: Vec<(u64, u64)>,
    /// The load over time.
    pub slices: Vec<TimeSlice>,
    /// Moments of acknowledged writes around each gap: for the drawing only.
    #[serde(skip)]
    pub close_ups: Vec<DetailWindow>,
    /// What clients were told: too many for this document.
    #[serde(skip)]
    pub requests: Vec<RequestRecord>,
}

/// Requests that were not answered as they should be.
#[derive(Clone, Debug, Default, Serialize)]
pub struct RequestErrors {
    /// Nobody knows whether they were done.
    pub unknown: u64,
    /// They were refused.
    pub failed: u64,
    /// Both, by SQLSTATE.
    pub by_code: BTreeMap<String, u64>,
}

impl RequestErrors {
    /// All of them.
    #[must_use]
    pub fn total(&self) -> u64 {
        self.unknown + self.failed
    }
}

/// One step, as it went.
#[derive(Clone, Debug, Default, Serialize)]
pub struct StepResult {
    pub name: String,
    /// What was done, in words.
    pub what: String,
    pub node: String,
    pub by: String,
    /// When, milliseconds since the load began.
    pub at_ms: u64,
    /// When the cluster was whole again; `None` if it was not in time.
    pub whole_ms: Option<u64>,
    /// The longest time without an acknowledged write from then until the next step, milliseconds.
    pub gap_ms: u64,
    /// When that began.
    pub gap_at_ms: u64,
    /// Requests that were not answered as they should be meanwhile.
    pub errors: u64,
    /// What was wrong with it, in words.
    pub trouble: Option<String>,
}

/// A step that was not done.
#[derive(Clone, Debug, Serialize)]
pub struct SkippedStep {
    pub name: String,
    pub why: String,
}

impl SkippedStep {
    /// A step, and why it is left out.
    pub fn new(step: &Step, why: &str) -> Self {
        Self { name: step.title(), why: why.to_string() }
    }
}

/// One line of the cluster's history.
#[derive(Clone, Debug, Serialize)]
pub struct ClusterEvent {
    /// When, milliseconds since the load began, by the cluster's clock.
    pub at_ms: i64,
    pub term: u64,
    pub by: String,
    pub what: String,
}

/// Where it was played.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Environment {
    /// Name of the cluster.
    pub cluster: String,
    /// Its nodes and where they are.
    pub nodes: Vec<String>,
    /// What an acknowledgement promises there.
    pub durability: String,
    /// Version of the servers.
    pub postgres: String,
    /// Version of Tanist.
    pub tanist: String,
    /// Where clients wrote, without the password.
    pub write_url: String,
    pub read_url: String,
    /// The machine that the drill ran on.
    pub machine: String,
}

/// What the drill itself took.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
pub struct Overhead {
    /// Of one core, while it ran: load, notes and looks.
    pub cpu_share: f64,
    /// Most memory at once, megabytes.
    pub memory_mb: u64,
}

/// Acknowledged writes around the gap of one step.
#[derive(Clone, Debug, Default)]
pub struct DetailWindow {
    /// Where it begins and ends, milliseconds since the load began.
    pub window_ms: (f64, f64),
    /// The gap within.
    pub gap_ms: (f64, f64),
    /// When writes ended, and how long each took, milliseconds.
    pub writes: Vec<(f64, f64)>,
    /// When errors were told.
    pub errors: Vec<f64>,
}
