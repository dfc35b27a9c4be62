//! Decides whether an SQL string is certain to be read-only, and therefore safe to retry.

use super::built_in::{HARMLESS, NO_CALL};
use super::tokens::{Token, Tokens};
use super::{StatementKind, WORD_BYTES_MAX, classify, lowercase};

/// Words that show that a SELECT may write or lock rows.
const NOT_ONLY_READING: &[&[u8]] =
    &[b"into", b"insert", b"update", b"delete", b"merge", b"share", b"create", b"nextval", b"setval"];

/// Whether the text is a single SHOW, DEALLOCATE, or query that calls only functions known to be harmless.
///
/// Writes hidden in user-defined views or operators cannot be detected.
#[must_use]
pub fn only_reads(text: &[u8]) -> bool {
    let traits = classify(text);
    let is_query =
        matches!(traits.verb, StatementKind::Select | StatementKind::With | StatementKind::Deallocate)
            || Tokens::of(text)
                .next()
                .is_some_and(|first| first.is(b"show") || matches!(first, Token::Symbol(b'(')));
    if traits.is_multi_statement || !is_query || traits.sets || traits.calls {
        return false;
    }
    let mut lower = [0; WORD_BYTES_MAX];
    !Tokens::of(text)
        .any(|t| matches!(t, Token::Word(word) if NOT_ONLY_READING.contains(&lowercase(word, &mut lower))))
}

/// Finds calls of functions that are not known to be harmless, one token at a time.
#[derive(Default)]
pub(super) struct CallFinder<'a> {
    /// The three tokens before the current one, the latest first.
    before: [Option<Token<'a>>; 3],
}

impl<'a> CallFinder<'a> {
    /// Whether `token` is the opening parenthesis of a call to a function that is not known to be harmless.
    /// Functions of any schema other than `pg_catalog` count as unknown.
    pub fn is_unknown_call(&mut self, token: &Token<'a>) -> bool {
        let before = self.before;
        self.before = [Some(*token), before[0], before[1]];
        if !matches!(token, Token::Symbol(b'(')) {
            return false;
        }
        match before {
            // These list the columns of an alias or a WITH query.
            [_, Some(keyword), _] if keyword.is_any(&["as", "with"]) => false,
            [_, Some(second), Some(first)] if first.is(b"with") && second.is(b"recursive") => false,
            [Some(Token::Quoted(_)), ..] => true,
            [_, Some(Token::Symbol(b'.')), Some(schema)] if !schema.is(b"pg_catalog") => true,
            [Some(Token::Word(word)), ..] => {
                let mut lower = [0; WORD_BYTES_MAX];
                let word = lowercase(word, &mut lower);
                HARMLESS.binary_search(&word).is_err() && NO_CALL.binary_search(&word).is_err()
            }
            _ => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_selects_without_side_effects_count_as_reads() {
        assert!(HARMLESS.is_sorted() && NO_CALL.is_sorted());
        for text in [
            "select 1",
            "SELECT count(*) FROM t WHERE a IN (1,2)",
            "select \"a\" from t",
            "values (1)",
            "select pg_catalog.md5(a) from t where to_tsvector(a) @@ plainto_tsquery('b')",
            "with recursive a(n) as not materialized (select 1) table a",
            "(select 1) union (select 2)",
            "show work_mem",
        ] {
            assert!(only_reads(text.as_bytes()), "{text}");
        }
        for text in [
            "select f(1)",
            "(select f(1))",
            "with a as (select reverse(1)) table a",
            "select pg_catalog.lo_unlink(1)",
            "select * from t for update",
            "select 1 into x",
            "select nextval('s')",
            "insert into t values (1)",
            "select app.replace(1)",
            "select 1; select 2",
            "with a as (delete from t returning *) select * from a",
            "select \"count\"(1)",
        ] {
            assert!(!only_reads(text.as_bytes()), "{text}");
        }
    }
}
