//! Parses the times and durations that people type. Every flag and setting uses these functions.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use jiff::fmt::temporal::{DateTimeParser, Pieces};
use jiff::tz::Disambiguation;
use jiff::{Span, SpanRelativeTo, Timestamp, ZonedDateTime, civil};

const DURATION_FORMS: &str = "expected a duration such as 500ms, 90s, 10min, 1h30m or 2d";
/// PostgreSQL's limit for a time zone offset.
const OFFSET_LIMIT_S: i32 = 16 * 3600;
const TIME_FORMS: &str = "write +10m, 2026-11-24T02:00:00Z, 2026-11-24T03:00+01:00 or Unix milliseconds";

/// Parses a duration with units, or in ISO 8601. A day has 24 hours. Months, years and negative values are
/// rejected.
pub fn duration(text: &str) -> Result<Duration, String> {
    let span: Span = text.trim().parse().map_err(|_| DURATION_FORMS)?;
    let exact = span.to_duration(SpanRelativeTo::days_are_24_hours());
    let exact = exact.map_err(|_| "months and years vary in length; use days")?;
    Duration::try_from(exact).map_err(|_| "the duration must not be negative".to_string())
}

/// Like [`duration`], but a number without a unit is in `unit`.
pub fn duration_in(text: &str, unit: Duration) -> Result<Duration, String> {
    let Ok(number) = text.trim().parse::<f64>() else { return duration(text) };
    // Integers stay exact.
    let exact = text.trim().parse().ok().and_then(|count| unit.checked_mul(count));
    let rounded = || Duration::try_from_secs_f64(number * unit.as_secs_f64()).ok();
    exact.or_else(rounded).ok_or_else(|| "the duration is negative or too large".to_string())
}

/// The number of `unit`s in a duration, which must be whole. A number without a unit is in `unit`.
pub fn count_of(text: &str, unit: Duration) -> Result<u64, String> {
    let nanoseconds = duration_in(text, unit)?.as_nanos();
    if !nanoseconds.is_multiple_of(unit.as_nanos()) {
        return Err(format!("the duration must be a multiple of {unit:?}"));
    }
    u64::try_from(nanoseconds / unit.as_nanos()).map_err(|_| "the duration is too large".to_string())
}

/// Parses a point in time and returns Unix milliseconds. A date without a time zone is rejected.
pub fn time(text: &str, now_ms: u64) -> Result<u64, String> {
    let (text, out_of_range) = (text.trim(), || "the time is out of range".to_string());
    if let Some(ahead) = text.strip_prefix('+') {
        return u64::try_from(u128::from(now_ms) + duration(ahead)?.as_millis()).map_err(|_| out_of_range());
    }
    if let Ok(unix_ms) = text.parse() {
        return Ok(unix_ms);
    }
    u64::try_from(timestamp(text)?.as_millisecond()).map_err(|_| out_of_range())
}

/// The current time, in Unix milliseconds.
#[must_use]
pub fn now_ms() -> u64 {
    millis(SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default())
}

/// A duration in whole milliseconds, saturating.
#[must_use]
pub fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

fn timestamp(text: &str) -> Result<Timestamp, String> {
    if text.ends_with(']') {
        let zoned: ZonedDateTime = text.parse().map_err(|why| format!("{why}"))?;
        let exact = DateTimeParser::new().disambiguation(Disambiguation::Reject).parse_zoned_datetime(text);
        let skipped = |_| "that time is skipped or repeated by a clock change; add its offset".to_string();
        return exact.map(|_| zoned.timestamp()).map_err(skipped);
    }
    if let Ok(zoned) = jiff::fmt::rfc2822::parse(text) {
        return Ok(zoned.timestamp());
    }
    let utc = ["UTC", "utc", "GMT"].iter().find_map(|zone| text.strip_suffix(zone));
    let iso = utc.map_or_else(|| text.to_string(), |rest| format!("{}Z", rest.trim_end()));
    let iso = iso.replace(" +", "+").replace(" -", "-");
    let offset = Pieces::parse(&iso).ok().and_then(|pieces| pieces.to_numeric_offset());
    if offset.is_some_and(|offset| offset.seconds().abs() >= OFFSET_LIMIT_S) {
        return Err("the offset must be less than 16 hours".to_string());
    }
    // This also accepts numbers without a leading zero.
    let unpadded =
        || Timestamp::strptime("%Y-%m-%d %H:%M:%S %z", iso.replace('T', " ").replace('Z', " +0000"));
    iso.parse().or_else(|_| unpadded()).map_err(|_| {
        let date = iso.split(['T', 't', ' ']).next().unwrap_or_default();
        let numbers: Option<Vec<u16>> = date.split('-').map(|number| number.parse().ok()).collect();
        if iso.parse::<civil::DateTime>().is_ok() {
            format!("the time zone is missing; {TIME_FORMS}")
        } else if matches!(numbers.as_deref(), Some([1000..=9999, _, _]))
            && civil::Date::strptime("%F", date).is_err()
        {
            format!("the date {date} does not exist")
        } else {
            format!("invalid time; {TIME_FORMS}")
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_take_the_usual_units() {
        for (text, ms) in [
            ("250ms", 250),
            ("90s", 90_000),
            ("+090s", 90_000),
            ("10m", 600_000),
            (" 10 min", 600_000),
            ("1h30m", 5_400_000),
            ("1.5h", 5_400_000),
            ("PT1H30M", 5_400_000),
            ("1d", 86_400_000),
            ("1 week", 604_800_000),
        ] {
            assert_eq!(duration(text), Ok(Duration::from_millis(ms)), "{text}");
        }
        for bad in ["", "10", "h", "-1h", "1h ago", "1mo", "1y", "1M", "99999999999999999999s"] {
            assert!(duration(bad).is_err(), "{bad}");
        }
        let ms = |text| count_of(text, Duration::from_millis(1)).ok();
        assert_eq!([ms("2500"), ms("2.5s"), ms("7 ms")], [Some(2500), Some(2500), Some(7)]);
        assert_eq!([ms("1.5"), ms("-1"), ms("NaN"), ms("inf"), ms("1e30")], [None; 5]);
    }

    #[test]
    fn timestamps_require_a_time_zone_and_a_valid_date() {
        for text in [
            "1795485600000",
            "+1d",
            "2026-11-24T02:00:00Z",
            "2026-11-24 02:00:00Z",
            "2026-11-24T2:0:0Z",
            "2026-11-24T02:00Z",
            "2026-11-24T02:00:00.000Z",
            "2026-11-24T03:00:00+01:00",
            "2026-11-24 03:00:00+01",
            "2026-11-23 21:00:00 -0500",
            "2026-11-24 02:00 UTC",
            "2026-11-24T02:00[UTC]",
            "Tue, 24 Nov 2026 03:00:00 +0100",
        ] {
            assert_eq!(time(text, 1_795_485_600_000 - 86_400_000), Ok(1_795_485_600_000), "{text}");
        }
        assert_eq!(time("2024-2-29T23:59:59Z", 0), Ok(1_709_251_199_000));
        for (text, why) in [
            ("2027-02-29T02:00:00Z", "does not exist"),
            ("2026-13-01T00:00:00Z", "does not exist"),
            ("2026-11-24T02:00:00", "time zone is missing"),
            ("2026-11-24", "time zone is missing"),
            ("2026-11-24T25:00:00Z", "invalid time"),
            ("2026-11-24T02:00+25:00", "less than 16 hours"),
            ("2027-03-28T02:30[Europe/Berlin]", "clock change"),
            ("2027-10-31T02:30[Europe/Berlin]", "clock change"),
            ("tomorrow", "invalid time"),
            ("1969-01-01T00:00:00Z", "out of range"),
            ("+", "expected a duration"),
        ] {
            let said = time(text, 0).unwrap_err();
            assert!(said.contains(why), "{text}: {said}");
        }
    }
}
