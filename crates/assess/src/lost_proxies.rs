//! Notices proxies that end without shutting down.

use std::collections::BTreeMap;
use std::time::Duration;

use cluster::Time;
use documents::proxies::{ProxyLoss, ProxyStatus};

/// A proxy has vanished once it has been absent for this long. A restart or a new connection takes less.
const ABSENCE: Duration = Duration::from_secs(10);
const REMEMBERED: Duration = Duration::from_secs(86_400);
/// A proxy keeps restarting if it was replaced this often within `PERIOD`.
const RESTARTS_MIN: usize = 3;
const PERIOD: Duration = Duration::from_secs(120);
const PROCESSES_MAX: usize = 256;

/// The name, the first listen address and the start time. Several processes can share the first two.
type ProcessId = (String, String, Option<u64>);

#[derive(Debug, Default)]
pub struct LostProxies(BTreeMap<ProcessId, Process>);

#[derive(Clone, Copy, Debug)]
struct Process {
    first_seen: Time,
    last_seen: Time,
    is_replaced: bool,
    has_replaced: bool,
}

impl LostProxies {
    /// `heard` has the last status of each proxy that was connected at some time since the last call.
    pub fn observe(&mut self, heard: &[ProxyStatus], now: Time) -> Vec<ProxyStatus> {
        let id = |proxy: &ProxyStatus| (proxy.name.clone(), proxy.listens.clone(), proxy.started_ms);
        for proxy in heard {
            if self.0.len() < PROCESSES_MAX || self.0.contains_key(&id(proxy)) {
                self.note(id(proxy), now);
            }
        }
        // An earlier release does not say when it shuts down.
        for proxy in heard.iter().filter(|proxy| proxy.stopping != Some(false)) {
            self.0.remove(&id(proxy));
        }
        self.0.retain(|_, known| {
            now.since(known.last_seen) < if known.is_replaced { PERIOD } else { REMEMBERED }
        });
        let mut lost = BTreeMap::new();
        for ((name, listens, started_ms), known) in &self.0 {
            let is_sibling = |(other, _): &(&ProcessId, _)| (&other.0, &other.1) == (name, listens);
            let restarts = self.0.iter().filter(is_sibling).filter(|(_, other)| other.is_replaced).count();
            if restarts >= RESTARTS_MIN {
                lost.insert((name, listens), (ProxyLoss::KeepsRestarting, None));
            } else if !known.is_replaced && now.since(known.last_seen) >= ABSENCE {
                lost.insert((name, listens), (ProxyLoss::Vanished, *started_ms));
            }
        }
        let status = |((name, listens), (loss, started_ms)): ((&String, &String), _)| ProxyStatus {
            name: name.clone(),
            listens: listens.clone(),
            loss: Some(loss),
            started_ms,
            ..ProxyStatus::default()
        };
        lost.into_iter().map(status).collect()
    }

    fn note(&mut self, id: ProcessId, now: Time) {
        let new = Process { first_seen: now, last_seen: now, is_replaced: false, has_replaced: false };
        let known = self.0.entry(id.clone()).or_insert(new);
        (known.last_seen, known.is_replaced) = (now, false);
        let Process { first_seen, has_replaced, .. } = *known;
        let is_predecessor = |(other, earlier): &(&ProcessId, &mut Process)| {
            let has_ended = earlier.last_seen < now && earlier.last_seen <= first_seen;
            (&other.0, &other.1) == (&id.0, &id.1) && has_ended && !earlier.is_replaced
        };
        // A process replaces one other, so replicas that crash together do not count as restarts.
        if !has_replaced && let Some((_, earlier)) = self.0.iter_mut().find(is_predecessor) {
            earlier.is_replaced = true;
            self.0.entry(id).and_modify(|known| known.has_replaced = true);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each step is a time in seconds, with the start time and `stopping` of the one process that was heard.
    fn losses(steps: &[(u64, u64, Option<bool>)], asked: u64) -> Vec<ProxyLoss> {
        let (mut proxies, time) = (LostProxies::default(), |seconds| Time(Duration::from_secs(seconds)));
        for (seconds, started, stopping) in steps {
            let proxy =
                ProxyStatus { started_ms: Some(*started), stopping: *stopping, ..ProxyStatus::default() };
            proxies.observe(&[proxy], time(*seconds));
        }
        proxies.observe(&[], time(asked)).iter().filter_map(|proxy| proxy.loss).collect()
    }

    #[test]
    fn only_a_proxy_that_did_not_shut_down_has_vanished() {
        let running = (1, 1, Some(false));
        assert_eq!(losses(&[running], 5), []);
        assert_eq!(losses(&[running], 20), [ProxyLoss::Vanished]);
        assert_eq!(losses(&[running, (2, 1, Some(true))], 20), []);
        assert_eq!(losses(&[(1, 1, None)], 20), []);
        assert_eq!(losses(&[running, (19, 19, Some(false))], 20), []);
    }

    #[test]
    fn one_new_process_does_not_replace_three() {
        let running = Some(false);
        let steps = [(1, 1, running), (1, 2, running), (1, 3, running), (18, 4, running), (19, 4, running)];
        assert_eq!(losses(&steps, 20), [ProxyLoss::Vanished]);
    }

    #[test]
    fn crashes_are_reported_and_deployments_are_not() {
        let starts = |stopping| [1, 5, 9, 13].map(|at| (at, at, Some(stopping)));
        assert_eq!(losses(&starts(false), 14), [ProxyLoss::KeepsRestarting]);
        assert_eq!(losses(&starts(true), 14), []);
    }
}
