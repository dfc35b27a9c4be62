//! Times in the local zone, with the date where the time of day alone would mislead.
//!
//! A `Clock` holds the current time, so that output can be tested.

use api::times::now_ms;
use jiff::Timestamp;
use jiff::tz::TimeZone;

const DAY_MS: u64 = 86_400_000;

#[derive(Clone, Debug)]
pub struct Clock {
    zone: TimeZone,
    /// Unix milliseconds.
    pub now_ms: u64,
}

impl Clock {
    /// The current time in the system's time zone, or in UTC if the zone is unknown.
    pub fn local() -> Self {
        Self { zone: TimeZone::try_system().unwrap_or(TimeZone::UTC), now_ms: now_ms() }
    }

    /// A copy of this clock, advanced to the current time.
    pub fn tick(&self) -> Self {
        Self { zone: self.zone.clone(), now_ms: now_ms() }
    }

    #[cfg(test)]
    pub fn utc(now_ms: u64) -> Self {
        Self { zone: TimeZone::UTC, now_ms }
    }

    fn print(&self, at_ms: u64, form: &str) -> String {
        let at = i64::try_from(at_ms).ok().and_then(|ms| Timestamp::from_millisecond(ms).ok());
        at.map_or("?".to_string(), |at| at.to_zoned_datetime(self.zone.clone()).strftime(form).to_string())
    }

    /// Formats as `14:03:22`, with the date if the time is at least a day ago.
    pub fn time(&self, at_ms: u64) -> String {
        let old = self.now_ms.saturating_sub(at_ms) >= DAY_MS;
        self.print(at_ms, if old { "%Y-%m-%d %H:%M:%S" } else { "%H:%M:%S" })
    }

    /// Formats as `14:03:22`, or as only the date if the time is at least a day ago.
    pub fn brief(&self, at_ms: u64) -> String {
        let old = self.now_ms.saturating_sub(at_ms) >= DAY_MS;
        if old { self.date(at_ms) } else { self.time(at_ms) }
    }

    /// Formats as `14:03:22.412`, for rows below a heading that has the date.
    pub fn time_with_millis(&self, at_ms: u64) -> String {
        format!("{}.{:03}", self.print(at_ms, "%H:%M:%S"), at_ms % 1000)
    }

    pub fn date(&self, at_ms: u64) -> String {
        self.print(at_ms, "%Y-%m-%d")
    }

    pub fn date_time(&self, at_ms: u64) -> String {
        self.print(at_ms, "%Y-%m-%d %H:%M:%S")
    }

    /// The time zone abbreviation in effect at `at_ms`, such as `CET`.
    pub fn zone(&self, at_ms: u64) -> String {
        self.print(at_ms, "%Z")
    }

    /// A sentence that tells the user which time zone is shown.
    pub fn zone_note(&self) -> String {
        match self.zone(self.now_ms).as_str() {
            "UTC" => "Times are UTC.".to_string(),
            zone => format!("Times are local: {zone}, UTC{}.", self.print(self.now_ms, "%:z")),
        }
    }

    /// Formats the time elapsed since `at_ms`.
    pub fn since(&self, at_ms: u64) -> String {
        coarse_duration(self.now_ms.saturating_sub(at_ms))
    }
}

/// Formats a duration in whole units, so that a live display does not flicker: `12 s`, `3 min`, `5 h`, `4
/// days`.
pub fn coarse_duration(ms: u64) -> String {
    match ms / 1000 {
        s @ 0..=119 => format!("{s} s"),
        s @ 120..=7_199 => format!("{} min", s / 60),
        s @ 7_200..=172_799 => format!("{} h", s / 3_600),
        s => format!("{} days", s / 86_400),
    }
}

/// Unix milliseconds as the local time of day.
pub fn time_of_day(at_ms: u64) -> String {
    Clock::local().time_with_millis(at_ms)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// 2026-12-18 14:03:22.412 UTC.
    const AT: u64 = 1_797_602_602_412;

    #[test]
    fn time_includes_the_date_after_a_day() {
        assert_eq!(Clock::utc(AT + DAY_MS - 1).time(AT), "14:03:22");
        assert_eq!(Clock::utc(AT + DAY_MS).time(AT), "2026-12-18 14:03:22");
        assert_eq!(Clock::utc(AT).time_with_millis(AT), "14:03:22.412");
        assert_eq!(Clock::utc(AT + DAY_MS).brief(AT), "2026-12-18");
        assert_eq!(Clock::utc(AT).zone_note(), "Times are UTC.");
    }

    #[test]
    fn times_use_the_local_time_zone() {
        let zone = TimeZone::posix("CET-1CEST,M3.5.0,M10.5.0/3").unwrap();
        let clock = Clock { zone, now_ms: AT };
        assert_eq!(format!("{} {}", clock.time(AT), clock.zone(AT)), "15:03:22 CET");
        assert_eq!(clock.zone_note(), "Times are local: CET, UTC+01:00.");
    }

    #[test]
    fn durations_use_whole_units() {
        let cases = [(900, "0 s"), (119_000, "119 s"), (120_000, "2 min"), (7_200_000, "2 h")];
        for (ms, said) in cases.into_iter().chain([(4 * DAY_MS, "4 days")]) {
            assert_eq!(coarse_duration(ms), said);
        }
    }
}
