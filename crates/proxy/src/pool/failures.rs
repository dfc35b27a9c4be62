//! Detects errors that clients keep getting through no fault of their own, for `tanist status`.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher as _, Hash, RandomState};
use std::time::{Duration, Instant};

use api::proxies::PoolFailure;

/// Errors are reported once there have been this many, over at least `SPAN_MIN`.
const ERRORS_MIN: u32 = 3;
const SPAN_MIN: Duration = Duration::from_secs(5);
/// A run of errors ends after this long without one.
const QUIET: Duration = Duration::from_secs(60);
/// While clients are connected, a few refusals are more likely a stray client than a wrong rule.
const REFUSALS_BESIDE_CLIENTS_MIN: u32 = 20;
const CLIENTS_MAX: usize = 1024;
const RUNS_MAX: usize = 64;
const REPORTED_MAX: usize = 3;
const MESSAGE_CHARS_MAX: usize = 160;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Stage {
    Login,
    Statement,
}

/// Where errors occur.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Place {
    pub database: String,
    pub user: String,
    pub server: String,
    pub stage: Stage,
}

/// The current runs of errors, shared by all threads.
#[derive(Debug, Default)]
pub struct Failures {
    of_servers: BTreeMap<Place, Run>,
    /// The logins that the cluster's rules have refused since they last admitted one.
    refusals: Option<Run>,
    /// The clients that were turned away at a limit of the proxy, since it last had room for one.
    overflow: Option<Run>,
    /// The hashes of the clients that the rules have admitted. Refusing any other may well be intended.
    admitted: BTreeSet<u64>,
    hasher: RandomState,
}

#[derive(Debug)]
struct Run {
    first: Instant,
    last: Instant,
    count: u32,
    error: String,
}

impl Run {
    fn after(earlier: Option<Self>, error: &str, now: Instant) -> Self {
        let earlier = earlier.filter(|run| now < run.last + QUIET);
        let (first, count) = earlier.map_or((now, 0), |run| (run.first, run.count));
        let error = error.chars().take(MESSAGE_CHARS_MAX).collect();
        Self { first, last: now, count: count.saturating_add(1), error }
    }

    fn is_lasting(&self, now: Instant) -> bool {
        self.count >= ERRORS_MIN && self.last >= self.first + SPAN_MIN && now < self.last + QUIET
    }
}

impl Failures {
    pub fn failed(&mut self, place: Place, error: &str, now: Instant) {
        self.of_servers.retain(|_, run| now < run.last + QUIET);
        let run = Run::after(self.of_servers.remove(&place), error, now);
        if self.of_servers.len() < RUNS_MAX {
            self.of_servers.insert(place, run);
        }
    }

    pub fn succeeded(&mut self, place: &Place) {
        self.of_servers.remove(place);
    }

    pub fn refused(&mut self, client: impl Hash, why: &str, now: Instant) {
        if self.admitted.contains(&self.hasher.hash_one(client)) {
            self.refusals = Some(Run::after(self.refusals.take(), why, now));
        }
    }

    pub fn admitted(&mut self, client: impl Hash) {
        self.refusals = None;
        if self.admitted.len() >= CLIENTS_MAX {
            self.admitted.pop_first();
        }
        self.admitted.insert(self.hasher.hash_one(client));
    }

    pub fn had_no_room(&mut self, why: &str, now: Instant) {
        self.overflow = Some(Run::after(self.overflow.take(), why, now));
    }

    pub fn had_room(&mut self) {
        self.overflow = None;
    }

    pub fn overflow(&self, now: Instant) -> Option<String> {
        self.overflow.as_ref().filter(|run| run.is_lasting(now)).map(|run| run.error.clone())
    }

    /// One run for each database and stage.
    pub fn lasting(&self, now: Instant) -> Vec<PoolFailure> {
        let describe = |(place, run): (&Place, &Run)| {
            let Place { database, user, server, stage } = place.clone();
            PoolFailure { user, database, server, at_login: stage == Stage::Login, error: run.error.clone() }
        };
        let mut all: Vec<PoolFailure> =
            self.of_servers.iter().filter(|(_, run)| run.is_lasting(now)).map(describe).collect();
        all.sort_by(|a, b| (&a.database, a.at_login).cmp(&(&b.database, b.at_login)));
        all.dedup_by(|next, first| next.database == first.database && next.at_login == first.at_login);
        all.truncate(REPORTED_MAX);
        all
    }

    pub fn lockout(&self, clients: u64, now: Instant) -> Option<String> {
        let run = self.refusals.as_ref().filter(|run| run.is_lasting(now))?;
        (clients == 0 || run.count >= REFUSALS_BESIDE_CLIENTS_MIN).then(|| run.error.clone())
    }
}

/// Whether a failed login with this SQLSTATE is the server's fault. A connection limit counts only if it leaves the
/// pool without any connection.
pub fn is_server_fault(code: &str, database: &str, pool_is_empty: bool) -> bool {
    match code {
        "53300" => pool_is_empty,
        // The database does not allow connections, as this one never does.
        "55000" => database != "template0",
        _ => ["58", "XX", "53", "F0"].iter().any(|class| code.starts_with(class)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refusal_of_a_client_that_was_never_admitted_is_no_lockout() {
        let (mut failures, start) = (Failures::default(), Instant::now());
        failures.admitted("app");
        for now in (0..30).map(|seconds| start + Duration::from_secs(seconds)) {
            failures.refused("stranger", "no entry", now);
            assert_eq!(failures.lockout(0, now), None);
        }
    }

    #[test]
    fn only_errors_that_continue_are_reported() {
        let (mut failures, start) = (Failures::default(), Instant::now());
        let at = |seconds| start + Duration::from_secs(seconds);
        let place =
            Place { database: "shop".into(), user: "app".into(), server: "db1".into(), stage: Stage::Login };
        failures.admitted("app");
        for (second, is_reported) in [(0, false), (0, false), (1, false), (6, true), (70, false)] {
            failures.failed(place.clone(), "58P01", at(second));
            failures.refused("app", "no entry", at(second));
            assert_eq!(failures.lasting(at(second)).len(), usize::from(is_reported), "{second}");
            assert_eq!(failures.lockout(0, at(second)).is_some(), is_reported, "{second}");
            assert_eq!(failures.lockout(1, at(second)), None);
        }
        for second in [73, 76] {
            failures.failed(place.clone(), "58P01", at(second));
            failures.refused("app", "no entry", at(second));
        }
        assert_eq!((failures.lasting(at(76)).len(), failures.lasting(at(140)).len()), (1, 0));
        failures.succeeded(&place);
        failures.admitted("app");
        assert_eq!((failures.lasting(at(76)), failures.lockout(0, at(76))), (vec![], None));
    }
}
