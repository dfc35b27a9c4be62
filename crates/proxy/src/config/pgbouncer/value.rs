//! Numbers, times and pool modes, read as PgBouncer reads them.

use super::invalid;

/// An integer of `[pgbouncer]`, as C reads it: `0x` begins a hexadecimal one and `0` an octal one.
pub fn integer(text: &str) -> Option<i64> {
    let digits = text.strip_prefix(['-', '+']).unwrap_or(text);
    let magnitude = match digits.as_bytes() {
        [b'0', b'x' | b'X', ..] => u32::from_str_radix(&digits[2..], 16),
        [b'0', ..] => u32::from_str_radix(digits, 8),
        _ => digits.parse(),
    };
    magnitude.ok().map(|n| if text.starts_with('-') { -i64::from(n) } else { i64::from(n) })
}

/// An integer in a connection string. It is decimal, and PgBouncer ignores what follows its digits.
pub fn leading_integer(key: &str, text: &str) -> Result<i64, String> {
    let end = text.char_indices().find(|(at, c)| !(c.is_ascii_digit() || (*at == 0 && "+-".contains(*c))));
    let number = text[..end.map_or(text.len(), |(at, _)| at)].parse::<i32>();
    number.map(i64::from).map_err(|_| invalid(key, text, "is not an integer"))
}

/// A size or a limit. A pool size of 0 is unlimited in PgBouncer, so it becomes the most that PostgreSQL allows.
pub fn size(key: &str, number: i64) -> i64 {
    const BACKENDS_MAX: i64 = 262_143;
    if number == 0 && matches!(key, "pool_size" | "default_pool_size") { BACKENDS_MAX } else { number }
}

/// A time in seconds.
pub fn time(key: &str, text: &str) -> Result<f64, String> {
    let seconds = text.parse::<f64>().ok().filter(|s| s.is_finite() && *s >= 0.0);
    seconds
        .map(|s| s.min(f64::from(u32::MAX)))
        .ok_or_else(|| invalid(key, text, "is not a number of seconds"))
}

/// A pool mode, in any case.
pub fn mode(text: &str) -> Result<&'static str, String> {
    let mode = ["session", "transaction", "statement"].into_iter().find(|m| m.eq_ignore_ascii_case(text));
    mode.ok_or_else(|| invalid("pool_mode", text, "is not session, transaction or statement"))
}
