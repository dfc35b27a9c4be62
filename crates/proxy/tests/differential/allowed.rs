//! Compares the replies of one step. `ALLOWED` is the list of differences that docs/concepts/pooling.md documents.

use crate::client::Reply;
use crate::history::{History, RESETS, has_any, status};
use crate::statements::DEPENDS_ON_SETTINGS;

pub struct AllowedDifference {
    pub reason: &'static str,
    applies: fn(&Mismatch<'_>) -> Option<Extent>,
}

/// The replies of a step from the first one that differs.
struct Mismatch<'a> {
    history: &'a History,
    direct: &'a [Reply],
    proxied: &'a [Reply],
}

/// The replies that an allowed difference covers, which the comparison skips.
enum Extent {
    /// The number of replies to skip in the direct run and in the proxied run.
    Replies(usize, usize),
    /// All remaining replies of the step.
    Step,
}

pub enum Verdict {
    Same,
    /// An allowed difference may have changed the session or the data, so later steps cannot be compared.
    Diverged,
    Different,
}

pub const ALLOWED: &[AllowedDifference] = &[
    AllowedDifference {
        reason: "lastval() and currval() may fail after the transaction that drew the number",
        applies: |at| {
            let asked = at.ran(&["lastval()", "currval("]) && !at.history.drew_in_transaction;
            (asked && is_error(at.proxied, "55000")).then_some(Extent::Step)
        },
    },
    AllowedDifference {
        reason: "a custom setting that is not set may read as an empty string, or as NULL or an error",
        applies: |at| {
            let unknown = |one, other| is_error(one, "42704") && shows_nothing(other);
            if at.ran(&["SHOW app."]) && (unknown(at.direct, at.proxied) || unknown(at.proxied, at.direct)) {
                return Some(Extent::Step);
            }
            let unset = |a: Option<&str>, b: Option<&str>| a.xor(b) == Some("");
            at.row("custom", unset).or_else(|| at.row("hidden", unset))
        },
    },
    AllowedDifference {
        reason: "a prepared statement may be analyzed again under the session's current settings",
        applies: |at| {
            let depends = |text: &String| DEPENDS_ON_SETTINGS.contains(&text.as_str());
            let rows = matches!((at.direct, at.proxied), ([Reply::Row(_), ..], [Reply::Row(_), ..]));
            (rows && at.history.stale.iter().any(depends)).then_some(Extent::Replies(1, 1))
        },
    },
    AllowedDifference {
        reason: "a statement cannot be parsed again after a change of the encoding or of string syntax",
        applies: |at| {
            let affected = at.history.stale.iter().any(|text| !text.is_ascii() || text.contains('\\'));
            (affected && is_error(at.proxied, "0A000")).then_some(Extent::Step)
        },
    },
    AllowedDifference {
        reason: "a prepared EXECUTE that is analyzed again has no columns once its target is gone",
        applies: |at| {
            let gone = at.ran(&["EXECUTE q"]) && is_error(at.direct, "26000");
            (gone && at.proxied.first() == Some(&Reply::NoData)).then_some(Extent::Step)
        },
    },
    AllowedDifference {
        reason: "a statement that the server lacks cannot be parsed again in a failed transaction",
        applies: |at| {
            let described = matches!(at.direct, [Reply::Other(_), Reply::NoData, ..]);
            let misbound = is_error(at.direct, "08P01");
            ((described || misbound) && is_error(at.proxied, "25P02")).then_some(Extent::Step)
        },
    },
    AllowedDifference {
        reason: "a statement that is parsed again fails earlier if its table is gone",
        applies: |at| {
            let described = matches!(at.direct, [Reply::Other(_), Reply::NoData, ..]);
            let early = described || is_error(at.direct, "08P01");
            (early && at.history.stale_any && is_error(at.proxied, "42P01")).then_some(Extent::Step)
        },
    },
    AllowedDifference {
        reason: "an unnamed statement that is kept across a Sync is parsed again",
        applies: |at| {
            // PostgreSQL refuses a changed result type, and describes the former types.
            let describes = |replies: &[Reply]| {
                replies.first().is_some_and(|first| first.to_string().starts_with("Columns("))
            };
            let has_new_types = is_error(at.direct, "0A000") || describes(at.direct) && describes(at.proxied);
            (at.history.stale_unnamed && has_new_types).then_some(Extent::Step)
        },
    },
    AllowedDifference {
        reason: "statements after a RESET in the same request see the server's default, not the startup value",
        applies: |at| {
            let resets = |text: &String| has_any(text, RESETS);
            let mut after = at.history.texts.iter().skip_while(|text| !resets(text));
            let follows = after.next().is_some_and(|reset| after.any(|text| text != reset));
            let in_results = !matches!(at.direct, [] | [Reply::Parameter(..), ..]);
            (follows && in_results && !at.history.startup.is_empty()).then_some(Extent::Step)
        },
    },
    AllowedDifference {
        reason: "after a RESET in a DO block, the client may briefly be told the server's default",
        applies: |at| {
            let resets = at.ran(&["BEGIN RESET ROLE"]) && at.started_with("role=");
            (resets && at.reported("is_superuser", &["on", "off"]).is_some()).then_some(Extent::Step)
        },
    },
    AllowedDifference {
        reason: "a list from the startup packet may be spaced differently after a RESET in a transaction block",
        applies: |at| {
            if !(at.history.has_reset_in_block && at.started_with("search_path=")) {
                return None;
            }
            let respaced = |reply: &Reply| reply.to_string().replace("other,public", "other, public");
            match (at.direct.first(), at.proxied.first()) {
                (Some(direct), Some(proxied)) if respaced(direct) == respaced(proxied) => {
                    Some(Extent::Replies(1, 1))
                }
                _ => at.reported("search_path", &["other,public", "other, public"]),
            }
        },
    },
    AllowedDifference {
        reason: "the process ID and pg_prepared_statements are those of the server connection",
        applies: |at| at.row("backend", |_, _| true),
    },
    AllowedDifference {
        reason: "\"cached plan must not change result type\" may arrive after BindComplete or RowDescription",
        applies: |at| {
            let [first, rest @ ..] = at.proxied else { return None };
            let precedes = *first == Reply::BindComplete || first.to_string().starts_with("Columns(");
            let late = precedes && is_error(rest, "0A000");
            (late && is_error(at.direct, "0A000")).then_some(Extent::Replies(0, 1))
        },
    },
    AllowedDifference {
        reason: "after a Bind failed on a changed result type or a missing table, its portal is not an empty query",
        applies: |at| {
            let is_empty = matches!(at.direct, [Reply::Other(text), ..] if text.starts_with("'I'"));
            let fails = match at.history.stale_error.as_deref()? {
                "0A000" => is_error(at.proxied, "25P02"),
                "42P01" => is_error(at.proxied, "34000"),
                _ => false,
            };
            (is_empty && fails).then_some(Extent::Step)
        },
    },
    AllowedDifference {
        reason: "a notice of a single write may precede the acknowledgements and the row description",
        applies: |at| {
            let notice = at
                .proxied
                .first()
                .filter(|first| matches!(first, Reply::Other(text) if text.starts_with("NOTICE")))?;
            let overtaken = &at.direct[..at.direct.iter().position(|reply| reply == notice)?];
            let is_same_request =
                !overtaken.iter().any(|reply| matches!(reply, Reply::Ready(_) | Reply::Row(_)));
            let count = overtaken.len() + 1;
            (is_same_request && at.proxied[1..].starts_with(overtaken))
                .then_some(Extent::Replies(count, count))
        },
    },
    AllowedDifference {
        reason: "a terminated request may get its FATAL error without the acknowledgements before it",
        applies: |at| {
            let fatal = matches!(at.proxied, [Reply::Error { code, fatal: true, .. }, ..] if code == "57P01");
            let acknowledges = matches!(at.direct, [Reply::ParseComplete | Reply::BindComplete, ..]);
            (fatal && acknowledges).then_some(Extent::Replies(1, 0))
        },
    },
];

/// Compares one step's direct and proxied replies, and counts each allowed difference in `used` by its
/// position in `ALLOWED`.
pub fn compare(history: &History, direct: &[Reply], proxied: &[Reply], used: &mut [u64]) -> Verdict {
    let same_status = status(direct) == status(proxied);
    let mut at = Mismatch { history, direct, proxied };
    loop {
        let same = at.direct.iter().zip(at.proxied).take_while(|(a, b)| a == b).count();
        (at.direct, at.proxied) = (&at.direct[same..], &at.proxied[same..]);
        if at.direct.is_empty() && at.proxied.is_empty() {
            // Parsed again, this statement rounds its parameter to the column's new type, which only the data shows.
            let may_round = history.stale_unnamed && at.ran(&["INSERT INTO prices (id, amount) VALUES ($1"]);
            // The proxy takes this for RESET ROLE, which later steps may show.
            let may_keep_role = at.ran(&["lib.become('NONE')"]) && at.started_with("role=");
            return if may_round || may_keep_role { Verdict::Diverged } else { Verdict::Same };
        }
        let found = ALLOWED.iter().enumerate().find_map(|(index, rule)| Some((index, (rule.applies)(&at)?)));
        let Some((index, extent)) = found else { return Verdict::Different };
        used[index] += 1;
        match extent {
            Extent::Replies(a, b) => (at.direct, at.proxied) = (&at.direct[a..], &at.proxied[b..]),
            Extent::Step => {
                let reads = |text: &String| has_any(text, &["SELECT lastval", "SELECT currval", "SHOW "]);
                let alone = history.texts.iter().all(|text| reads(text) && *text == history.texts[0]);
                let parsed = [at.direct, at.proxied].iter().any(|rest| rest.contains(&Reply::ParseComplete));
                return if same_status && alone && !parsed { Verdict::Same } else { Verdict::Diverged };
            }
        }
    }
}

impl Mismatch<'_> {
    fn ran(&self, words: &[&str]) -> bool {
        self.history.texts.iter().any(|text| has_any(text, words))
    }

    fn started_with(&self, setting: &str) -> bool {
        self.history.startup.iter().any(|parameter| parameter.contains(setting))
    }

    /// Matches if the next reply of either run is a ParameterStatus that sets `setting` to one of `values`.
    fn reported(&self, setting: &str, values: &[&str]) -> Option<Extent> {
        let count = |replies: &[Reply]| {
            usize::from(
                matches!(replies, [Reply::Parameter(name, value), ..] if name == setting && values.contains(&value.as_str())),
            )
        };
        let (direct, proxied) = (count(self.direct), count(self.proxied));
        (direct + proxied > 0).then_some(Extent::Replies(direct, proxied))
    }

    /// Matches two rows that begin with `label`, if `may_differ` accepts each pair of values that differ.
    fn row(&self, label: &str, may_differ: impl Fn(Option<&str>, Option<&str>) -> bool) -> Option<Extent> {
        let ([Reply::Row(direct), ..], [Reply::Row(proxied), ..]) = (self.direct, self.proxied) else {
            return None;
        };
        let labelled = [direct, proxied].iter().all(|row| row[0].as_deref() == Some(label));
        let fits = direct.iter().zip(proxied).all(|(a, b)| a == b || may_differ(a.as_deref(), b.as_deref()));
        (labelled && fits).then_some(Extent::Replies(1, 1))
    }
}

fn is_error(replies: &[Reply], sqlstate: &str) -> bool {
    matches!(replies, [Reply::Error { code, fatal: false, .. }, ..] if code == sqlstate)
}

/// Whether the first request among these replies returns no value other than an empty string.
fn shows_nothing(replies: &[Reply]) -> bool {
    let mut request = replies.iter().take_while(|reply| !matches!(reply, Reply::Ready(_)));
    let row = request.find(|reply| matches!(reply, Reply::Row(_)));
    row.is_none_or(|row| *row == Reply::Row(vec![Some(String::new())]))
}
