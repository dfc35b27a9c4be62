//! Times in the local zone, with the date where the time of day alone would mislead.
//!
//! A `Clock` holds the current time, so that output can be tested.

use api::times::now_ms;
use jiff::Timestamp;
use jiff::tz::TimeZone;

const DAY_MS: u64 = 86_400_000;

/// A time zone, and what time it is.
#[derive(Clone, Debug)]
pub struct Clock {
    zone: TimeZone,
    /// Unix milliseconds.
    pub now_ms: u64,
}

impl Clock {
    /// The system's zone, and now; UTC where the system does not say.
    pub fn local() -> Self {
        Self { zone: TimeZone::try_system().unwrap_or(TimeZone::UTC), now_ms: now_ms() }
    }

    /// The same zone, now.
    pub fn tick(&self) -> Self {
        Self { zone: self.zone.clone(), now_ms: now_ms() }
    }

    #[cfg(test)]
    pub fn utc(now_ms: u64) -> Self {
        Self { zone: TimeZone::UTC, now_ms }
    }

    fn print(&self, at_ms: u64, form: &str) -> String {
        let at = i64::try_from(at_ms).ok().and_then(|ms| Timestamp::from_millisecond(ms).ok());
        at.map_or("?".to_string(), |at| at.to_zoned(self.zone.clone()).strftime(form).to_string())
    }

    /// `14:03:22`; with the date when that is a day ago or more.
    pub fn time(&self, at_ms: u64) -> String {
        let old = self.now_ms.saturating_sub(at_ms) >= DAY_MS;
        self.print(at_ms, if old { "%Y-%m-%d %H:%M:%S" } else { "%H:%M:%S" })
    }

    /// `14:03:22`, and only the date when that is a day ago or more.
    pub fn brief(&self, at_ms: u64) -> String {
        let old = self.now_ms.saturating_sub(at_ms) >= DAY_MS;
        if old { self.date(at_ms) } else { self.time(at_ms) }
    }

    /// `14:03:22.412`, for rows below a heading that has the date.
    pub fn fine(&self, at_ms: u64) -> String {
        format!("{}.{:03}", self.print(at_ms, "%H:%M:%S"), at_ms % 1000)
    }

    /// `2026-12-18`.
    pub fn date(&self, at_ms: u64) -> String {
        self.print(at_ms, "%Y-%m-%d")
    }

    /// `2026-12-18 14:03:22`.
    pub fn moment(&self, at_ms: u64) -> String {
        self.print(at_ms, "%Y-%m-%d %H:%M:%S")
    }

    /// `CET`, as it was then.
    pub fn zone(&self, at_ms: u64) -> String {
        self.print(at_ms, "%Z")
    }

    /// Which times these are, in a sentence.
    pub fn zone_note(&self) -> String {
        match self.zone(self.now_ms).as_str() {
            "UTC" => "Times are UTC.".to_string(),
            zone => format!("Times are local: {zone}, UTC{}.", self.print(self.now_ms, "%:z")),
        }
    }

    /// How long ago, in steps that do not flicker: `12 s`, `3 min`, `5 h`, `4 days`.
    pub fn since(&self, at_ms: u64) -> String {
        lasted(self.now_ms.saturating_sub(at_ms))
    }
}

/// A length of time in whole steps.
pub fn lasted(ms: u64) -> String {
    match ms / 1000 {
        s @ 0..=119 => format!("{s} s"),
        s @ 120..=7_199 => format!("{} min", s / 60),
        s @ 7_200..=172_799 => format!("{} h", s / 3_600),
        s => format!("{} days", s / 86_400),
    }
}

/// Unix milliseconds as the local time of day.
pub fn time_of_day(at_ms: u64) -> String {
    Clock::local().fine(at_ms)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// 2026-12-18 14:03:22.412 UTC.
    const AT: u64 = 1_797_602_602_412;

    #[test]
    fn a_moment_has_its_date_once_it_is_a_day_old() {
        assert_eq!(Clock::utc(AT + DAY_MS - 1).time(AT), "14:03:22");
        assert_eq!(Clock::utc(AT + DAY_MS).time(AT), "2026-12-18 14:03:22");
        assert_eq!(Clock::utc(AT).fine(AT), "14:03:22.412");
        assert_eq!(Clock::utc(AT + DAY_MS).brief(AT), "2026-12-18");
        assert_eq!(Clock::utc(AT).zone_note(), "Times are UTC.");
    }

    #[test]
    fn a_clock_elsewhere_says_what_its_wall_says() {
        let zone = TimeZone::posix("CET-1CEST,M3.5.0,M10.5.0/3").unwrap();
        let clock = Clock { zone, now_ms: AT };
        assert_eq!(format!("{} {}", clock.time(AT), clock.zone(AT)), "15:03:22 CET");
        assert_eq!(clock.zone_note(), "Times are local: CET, UTC+01:00.");
    }

    #[test]
    fn lengths_of_time_go_in_whole_steps() {
        let cases = [(900, "0 s"), (119_000, "119 s"), (120_000, "2 min"), (7_200_000, "2 h")];
        for (ms, said) in cases.into_iter().chain([(4 * DAY_MS, "4 days")]) {
            assert_eq!(lasted(ms), said);
        }
    }
}
