//! Warns of a volume that will soon be full at its recent rate of growth.

use std::collections::{BTreeMap, VecDeque};
use std::path::PathBuf;
use std::time::Duration;

use api::units::{bytes, span};
use cluster::{Problem, Time};

const SAMPLE_INTERVAL: Duration = Duration::from_secs(10);
/// Pairs of a period of steady growth and how far ahead it is extrapolated, in minutes. A short burst, such as
/// a bulk load, says little about the next day.
const HORIZONS: [(u64, u64); 4] = [(1, 5), (6, 72), (18, 216), (120, 1440)];
const KEPT: Duration = Duration::from_secs(125 * 60);
/// A warning outlasts a pause in the growth by this long, unless space was freed.
const HELD: Duration = Duration::from_secs(300);

#[derive(Debug, Default)]
pub struct VolumeGrowth(BTreeMap<PathBuf, Volume>);

#[derive(Debug, Default)]
struct Volume {
    /// The free bytes, oldest first.
    samples: VecDeque<(Time, u64)>,
    warning: Option<Forecast>,
}

#[derive(Clone, Copy, Debug)]
struct Forecast {
    at: Time,
    free: u64,
    left: Duration,
}

impl VolumeGrowth {
    /// `volumes` has a directory on each volume of member `node`, with the free bytes.
    pub fn observe(&mut self, node: &str, volumes: Vec<(PathBuf, u64)>, now: Time) -> Vec<Problem> {
        self.0.retain(|path, _| volumes.iter().any(|(current, _)| current == path));
        let mut problems = Vec::new();
        for (path, free) in volumes {
            let name = path.display().to_string();
            let Some(Forecast { left, .. }) = self.0.entry(path).or_default().observe(free, now) else {
                continue;
            };
            let (free, left) = (bytes(free), span(left.as_secs() * 1000));
            let what = format!(
                "on {node}, the volume of {name} has {free} free, and will be full in about {left} at its recent rate"
            );
            let problem = Problem::new("TAN0796", what, "enlarge the volume, or find out what is filling it");
            problems.push(problem.warning().on(node).about("volume", name));
        }
        problems
    }
}

impl Volume {
    fn observe(&mut self, free: u64, now: Time) -> Option<Forecast> {
        if self.samples.back().is_none_or(|(at, _)| now.since(*at) >= SAMPLE_INTERVAL) {
            self.samples.retain(|(at, _)| now.since(*at) <= KEPT);
            self.samples.push_back((now, free));
        }
        let left = HORIZONS.iter().find_map(|horizon| self.time_left(*horizon, free, now));
        let held = self.warning.filter(|last| now.since(last.at) < HELD && free <= last.free);
        self.warning = left.map(|left| Forecast { at: now, free, left }).or(held);
        self.warning
    }

    /// Growth is steady if each third of the period has at least a sixth of it.
    fn time_left(&self, (period, horizon): (u64, u64), free: u64, now: Time) -> Option<Duration> {
        let period = Duration::from_secs(period * 60);
        let before =
            |thirds: u32| self.samples.iter().rev().find(|(at, _)| now.since(*at) >= period * thirds / 3);
        let (began, first) = *before(3)?;
        let steps = [first, before(2)?.1, before(1)?.1, free];
        let growth = first.saturating_sub(free);
        if growth == 0 || steps.windows(2).any(|pair| pair[0].saturating_sub(pair[1]) < growth.div_ceil(6)) {
            return None;
        }
        let seconds = free.saturating_mul(now.since(began).as_secs()) / growth;
        (seconds <= horizon * 60).then(|| Duration::from_secs(seconds))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The first second, within five hours, at which a volume with 100 GB free gets a warning.
    fn first_warning(used_mb: impl Fn(u64) -> u64) -> Option<u64> {
        let mut growth = VolumeGrowth::default();
        (0..18_000).step_by(6).find(|second| {
            let volumes = vec![("/data".into(), (100_000 - used_mb(*second)) << 20)];
            !growth.observe("n1", volumes, Time(Duration::from_secs(*second))).is_empty()
        })
    }

    #[test]
    fn steady_growth_is_reported_sooner_if_it_is_faster() {
        assert_eq!(first_warning(|second| second * 2), Some(7_200));
        assert_eq!(first_warning(|second| second * 30), Some(360));
        assert_eq!(first_warning(|second| second * 500), Some(60));
    }

    #[test]
    fn slow_growth_bulk_loads_and_recycled_files_are_not_reported() {
        assert_eq!(first_warning(|second| second / 2), None);
        assert_eq!(first_warning(|second| (second.clamp(8_000, 8_040) - 8_000) * 250), None);
        assert_eq!(first_warning(|second| second % 300 * 10), None);
    }
}
