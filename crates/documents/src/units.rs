//! Formats sizes and durations for display, consistently across commands.

const MS_A_DAY: u64 = 86_400_000;

/// Milliseconds as `12 ms`, `3.4 s`, `5 min`, `4 h`, `3 days`.
#[must_use]
pub fn span(ms: u64) -> String {
    match ms {
        0..=999 => format!("{ms} ms"),
        1_000..=119_999 => format!("{}.{} s", ms / 1000, ms % 1000 / 100),
        120_000..=7_199_999 => format!("{} min", ms / 60_000),
        7_200_000..=172_799_999 => format!("{} h", ms / 3_600_000),
        _ => format!("{} days", ms / MS_A_DAY),
    }
}

/// Bytes as `0`, `512 B`, `12 kB`, `3.1 MB`, `1.5 GB`.
#[must_use]
pub fn bytes(n: u64) -> String {
    match n {
        0 => "0".to_string(),
        1..=1023 => format!("{n} B"),
        1024..=1_048_575 => format!("{} kB", n / 1024),
        1_048_576..=1_073_741_823 => format!("{}.{} MB", n >> 20, ((n & 0xF_FFFF) * 10) >> 20),
        _ => format!("{}.{} GB", n >> 30, ((n & 0x3FFF_FFFF) * 10) >> 30),
    }
}

/// Joins names as in `n1, n2 and n3`.
pub fn names<S: AsRef<str>>(all: &[S]) -> String {
    match all {
        [] => String::new(),
        [one] => one.as_ref().to_string(),
        [first @ .., last] => {
            let first: Vec<&str> = first.iter().map(AsRef::as_ref).collect();
            format!("{} and {}", first.join(", "), last.as_ref())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_and_durations_are_shortened_with_units() {
        let spans = [(999, "999 ms"), (3_400, "3.4 s"), (7_199_999, "119 min"), (7_200_000, "2 h")];
        for (ms, said) in spans.into_iter().chain([(3 * MS_A_DAY, "3 days")]) {
            assert_eq!(span(ms), said);
        }
        for (n, said) in [(0, "0"), (512, "512 B"), (3_250_586, "3.1 MB"), (3 << 29, "1.5 GB")] {
            assert_eq!(bytes(n), said);
        }
    }
}
