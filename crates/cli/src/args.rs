//! Value parsers for the flags that plan something: the syntax of `api::times`, limited to a year.

use api::times;

const YEAR_MS: u64 = 366 * 86_400_000;

/// Unix milliseconds of a time within the next year.
pub fn parse(text: &str) -> Result<u64, String> {
    let now = crate::when::now_ms();
    let at = times::time(text, now)?;
    match at.checked_sub(now) {
        None if text.parse::<u64>().is_ok() => {
            Err("the time is in the past; a number counts Unix milliseconds".to_string())
        }
        None => Err("the time is in the past".to_string()),
        Some(ahead) if ahead > YEAR_MS => Err("the time is more than a year ahead".to_string()),
        Some(_) => Ok(at),
    }
}

/// Milliseconds of a duration.
pub fn span(text: &str) -> Result<u64, String> {
    let ms = u64::try_from(times::duration(text)?.as_millis()).ok();
    let allowed = ms.filter(|ms| (1..=YEAR_MS).contains(ms));
    allowed.ok_or_else(|| "the duration must be more than 0 and at most a year".to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plans_lie_within_the_next_year() {
        assert!(span("0s").is_err() && span("10").is_err() && span("400d").is_err());
        assert_eq!(span("10m"), Ok(600_000));
        assert!(parse("1").is_err() && parse("+9000h").is_err() && parse("+1h").is_ok());
    }
}
