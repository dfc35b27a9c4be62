//! Limits how much work a pipelining client has at its server, so that a switchover or another client waits briefly.

use std::time::{Duration, Instant};

/// The window holds about this much work.
const WORK_AHEAD: Duration = Duration::from_millis(200);
const REQUESTS_MIN: u32 = 2;
const REQUESTS_MAX: u32 = 64;

pub(super) struct PipelineWindow {
    requests: u32,
    /// The start of the current measurement, and the session's count of answers then.
    since: Instant,
    answers: u32,
}

impl PipelineWindow {
    pub fn new(now: Instant) -> Self {
        Self { requests: REQUESTS_MAX / 4, since: now, answers: 0 }
    }

    /// Returns the number of requests. `is_stalled` says that the server has been the bottleneck since the last call.
    #[inline]
    pub fn update(&mut self, now: Instant, answers: u32, is_stalled: bool) -> u32 {
        if is_stalled && now == self.since {
            return self.requests;
        }
        if is_stalled {
            let share = WORK_AHEAD.div_duration_f32(now - self.since);
            let fitting = answers.wrapping_sub(self.answers) as f32 * share;
            self.requests = (fitting as u32).clamp(REQUESTS_MIN, REQUESTS_MAX);
        }
        (self.since, self.answers) = (now, answers);
        self.requests
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_window_follows_the_rate_of_answers_while_the_server_is_the_bottleneck() {
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        let mut window = PipelineWindow::new(start);
        assert_eq!(window.update(at(100), 3, true), 6);
        assert_eq!(window.update(at(9000), 4, false), 6);
        assert_eq!(window.update(at(9100), 1000, true), REQUESTS_MAX);
        assert_eq!(window.update(at(19_100), 1001, true), REQUESTS_MIN);
    }
}
