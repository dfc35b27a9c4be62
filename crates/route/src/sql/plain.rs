//! The classifier's fast path for the most common statements.

use super::{StatementKind, StatementTraits, may_be_significant, tokens};

/// Classifies a single statement without significant keywords, strings, comments, parentheses or quoted names.
pub(super) fn classify(text: &[u8]) -> Option<StatementTraits> {
    let text = text.strip_suffix(b";").unwrap_or(text);
    let none = StatementTraits::default();
    let write = StatementTraits { verb: StatementKind::Write, may_run_code: true, ..none };
    let (keyword, traits): (&[u8], _) = match text.first()?.to_ascii_lowercase() {
        b's' => (b"select", StatementTraits { verb: StatementKind::Select, ..none }),
        b'u' => (b"update", write),
        b'd' => (b"delete", write),
        b'b' => (b"begin", StatementTraits { verb: StatementKind::Begin, ..none }),
        b'c' => (b"commit", StatementTraits { verb: StatementKind::Commit, ends: true, ..none }),
        _ => return None,
    };
    let (first, rest) = text.split_at_checked(keyword.len())?;
    // Setting this bit makes a letter lowercase, and turns no other byte into a letter.
    let is_keyword = first.iter().zip(keyword).all(|(byte, letter)| byte | 0x20 == *letter);
    let is_longer = rest.first().is_some_and(|b| tokens::is_in_word(*b));
    if is_keyword && !is_longer && is_plain(rest) { Some(traits) } else { None }
}

fn is_plain(mut rest: &[u8]) -> bool {
    while let [b, behind @ ..] = rest {
        if tokens::is_in_word(*b) {
            let end = behind.iter().position(|b| !tokens::is_in_word(*b)).unwrap_or(behind.len());
            let (word, next) = rest.split_at(end + 1);
            // A dollar sign begins a string, unless it is part of a parameter such as $1.
            let dollar = word.starts_with(b"$") && !word[1..].iter().all(u8::is_ascii_digit);
            if dollar || may_be_significant(word) {
                return false;
            }
            rest = next;
        } else if tokens::is_ignorable(*b) {
            rest = behind;
        } else {
            return false;
        }
    }
    true
}
