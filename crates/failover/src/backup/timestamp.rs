//! Moments with the precision of a commit record, and their text form.

use alloc::format;
use core::fmt;

const SECOND_US: u64 = 1_000_000;
const DAY_S: u64 = 86_400;
const YEAR_MIN: u64 = 1970;
const YEAR_MAX: u64 = 9999;

/// Unix microseconds. It is displayed in UTC as PostgreSQL reads it: `2026-03-01 14:30:00.25+00`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Timestamp(pub u64);

impl Timestamp {
    /// From Unix milliseconds.
    #[must_use]
    pub fn from_ms(ms: u64) -> Self {
        Self(ms.saturating_mul(1000))
    }

    /// In Unix milliseconds, rounded down.
    #[must_use]
    pub fn as_ms(self) -> u64 {
        self.0 / 1000
    }

    /// Reads `YYYY-MM-DD HH:MM[:SS[.FFFFFF]]` and a zone: `Z`, `UTC`, `GMT`, `+HH`, `+HHMM` or `+HH:MM`.
    /// `T` may replace the space.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let (date, rest) = text.split_once([' ', 'T'])?;
        let (clock, zone) = rest.split_at(rest.find(|c: char| !matches!(c, '0'..='9' | ':' | '.'))?);
        let local_us = parse_days(date)? * DAY_S * SECOND_US + parse_clock_us(clock)?;
        let zone = zone.trim();
        if ["Z", "UTC", "GMT"].iter().any(|name| zone.eq_ignore_ascii_case(name)) {
            return Some(Self(local_us));
        }
        let (hours, minutes) = zone.strip_prefix(['+', '-'])?.split_at_checked(2)?;
        let minutes = if minutes.is_empty() { "00" } else { minutes.strip_prefix(':').unwrap_or(minutes) };
        let offset_us = (number(hours, 2, 15)? * 60 + number(minutes, 2, 59)?) * 60 * SECOND_US;
        if zone.starts_with('+') {
            local_us.checked_sub(offset_us).map(Self)
        } else {
            Some(Self(local_us + offset_us))
        }
    }
}

impl fmt::Display for Timestamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (seconds, micros) = (self.0 / SECOND_US, self.0 % SECOND_US);
        let (mut year, mut month, mut days) = (YEAR_MIN, 1, seconds / DAY_S);
        while year <= YEAR_MAX && days >= month_days(year, month) {
            days -= month_days(year, month);
            (year, month) = (year + month / 12, month % 12 + 1);
        }
        let (day, hour, minute, second) = (days + 1, seconds / 3600 % 24, seconds / 60 % 60, seconds % 60);
        let fraction = format!(".{micros:06}");
        let fraction = fraction.trim_end_matches(['0', '.']);
        write!(f, "{year}-{month:02}-{day:02} {hour:02}:{minute:02}:{second:02}{fraction}+00")
    }
}

fn parse_days(date: &str) -> Option<u64> {
    let mut parts = date.splitn(3, '-');
    let year = number(parts.next()?, 4, YEAR_MAX).filter(|year| *year >= YEAR_MIN)?;
    let month = number(parts.next()?, 2, 12).filter(|month| *month > 0)?;
    let days = number(parts.next()?, 2, month_days(year, month))?.checked_sub(1)?;
    let earlier_months = YEAR_MIN * 12..year * 12 + month - 1;
    Some(days + earlier_months.map(|index| month_days(index / 12, index % 12 + 1)).sum::<u64>())
}

fn parse_clock_us(clock: &str) -> Option<u64> {
    let mut parts = clock.splitn(3, ':');
    let minutes = number(parts.next()?, 2, 23)? * 60 + number(parts.next()?, 2, 59)?;
    let seconds = parts.next().unwrap_or("00");
    let (seconds, fraction) = seconds.split_once('.').unwrap_or((seconds, ""));
    let nanos = number(&format!("{fraction:0<9}"), 9, u64::MAX)?;
    Some((minutes * 60 + number(seconds, 2, 59)?) * SECOND_US + nanos / 1000)
}

fn number(text: &str, digits: usize, max: u64) -> Option<u64> {
    let well_formed = text.len() == digits && text.bytes().all(|byte| byte.is_ascii_digit());
    text.parse().ok().filter(|number| well_formed && *number <= max)
}

fn month_days(year: u64, month: u64) -> u64 {
    match (month, year % 4, year % 100, year % 400) {
        (2, 0, 1.., _) | (2, _, _, 0) => 29,
        (2, ..) => 28,
        (4 | 6 | 9 | 11, ..) => 30,
        _ => 31,
    }
}
