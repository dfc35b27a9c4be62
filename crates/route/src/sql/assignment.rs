//! Finds the settings that a text changes. PostgreSQL does not list custom settings, so the proxy can track
//! them only if it finds their names in the text.

use alloc::string::String;
use alloc::vec::Vec;

use super::calls::{Parameters, config_calls};
use super::tokens::{Token, Tokens};

/// Whether every setting that the text changes beyond its transaction has a literal name.
#[must_use]
pub fn can_track(text: &[u8], parameters: Parameters<'_>) -> bool {
    names_are_plain(text, parameters)
        && block_bodies(text).all(|body| names_are_plain(body, Parameters::default()))
}

/// The bodies of the DO statements in the SQL text.
fn block_bodies(text: &[u8]) -> impl Iterator<Item = &[u8]> {
    let (mut starts, mut in_block) = (true, false);
    Tokens::of(text).filter_map(move |token| {
        if core::mem::replace(&mut starts, matches!(token, Token::Symbol(b';'))) {
            in_block = token.is(b"do");
        }
        let Token::Literal(body) = token else { return None };
        in_block.then(|| body.strip_prefix(b"'").unwrap_or(body))
    })
}

fn names_are_plain(text: &[u8], parameters: Parameters<'_>) -> bool {
    // A name with Unicode escapes, such as `app.U&"x"`, is tokenized as if it ended in `u`.
    let is_escaped = |name: &str| name.rsplit('.').next() == Some("u") && text.contains(&b'&');
    config_calls(text, parameters).all(|call| call.local || call.name.is_some())
        && !assignments(text).iter().any(|assignment| is_escaped(&assignment.name))
}

/// A SET or RESET statement.
#[derive(Debug, PartialEq, Eq)]
pub struct Assignment {
    /// The setting's name in lowercase. RESET ALL yields `all`; DISCARD ALL yields both `all` and `role`.
    pub name: String,
    /// The statement returns the setting to its default.
    pub resets: bool,
    /// The change lasts until the end of the transaction.
    pub local: bool,
}

/// The SET and RESET statements of a text, in order.
#[must_use]
pub fn assignments(text: &[u8]) -> Vec<Assignment> {
    let mut found = Vec::new();
    let mut tokens = Tokens::of(text).peekable();
    while tokens.peek().is_some() {
        let mut statement = tokens.by_ref().take_while(|token| !matches!(token, Token::Symbol(b';')));
        let words: Vec<String> = statement.by_ref().take(ASSIGNMENT_TOKENS_MAX).map(spelling).collect();
        if words.len() == ASSIGNMENT_TOKENS_MAX {
            statement.for_each(drop);
        }
        let words: Vec<&str> = words.iter().map(String::as_str).collect();
        let (verb, local, rest) = match words.as_slice() {
            ["discard", "all"] => {
                let reset = |name: &str| Assignment { name: name.into(), resets: true, local: false };
                found.extend(["all", "role"].map(reset));
                continue;
            }
            ["set", scope @ ("local" | "session"), rest @ ..] if rest.first() != Some(&".") => {
                ("set", *scope == "local", rest)
            }
            [verb @ ("set" | "reset"), rest @ ..] => (*verb, false, rest),
            _ => continue,
        };
        let (name, value) = name_and_value(rest);
        let resets = verb == "reset" || matches!(value, ["to" | "=", "default"] | ["default" | "local"]);
        found.push(Assignment { name, resets, local });
    }
    found
}

/// The SET or RESET statement with which a text begins.
pub(super) fn first_assignment(text: &[u8]) -> Option<Assignment> {
    let mut tokens = Tokens::of(text);
    tokens.nth(ASSIGNMENT_TOKENS_MAX);
    assignments(&text[..text.len() - tokens.rest().len()]).into_iter().next()
}

/// How many tokens of a statement are read, which is enough for a setting's name and the word DEFAULT.
const ASSIGNMENT_TOKENS_MAX: usize = 24;

fn spelling(token: Token<'_>) -> String {
    match token {
        Token::Word(word) | Token::Quoted(word) => {
            String::from_utf8_lossy(word).trim_matches('"').to_ascii_lowercase()
        }
        Token::Symbol(symbol) => char::from(symbol).into(),
        Token::Literal(_) => "'".into(),
    }
}

fn name_and_value<'a>(words: &'a [&'a str]) -> (String, &'a [&'a str]) {
    match words {
        ["time", "zone", value @ ..] => ("timezone".into(), value),
        ["names", value @ ..] if value.first() != Some(&".") => ("client_encoding".into(), value),
        // SET and RESET SESSION AUTHORIZATION also set and reset the role.
        ["session", "authorization", value @ ..]
        | ["authorization" | "session_authorization", value @ ..]
            if value.first() != Some(&".") =>
        {
            ("role".into(), value)
        }
        ["schema", "'"] => ("search_path".into(), &[]),
        _ => {
            let dots = words.iter().skip(1).step_by(2).take_while(|word| **word == ".").count();
            let (name, value) = words.split_at(words.len().min(2 * dots + 1));
            (name.concat(), value)
        }
    }
}

/// Names of custom settings (those with a dot) that a text may set. No view of PostgreSQL lists them.
///
/// The body of a DO block is not parsed, so every dotted word in it counts.
#[must_use]
pub fn custom_settings(text: &[u8], parameters: Parameters<'_>) -> Vec<String> {
    let mut names: Vec<String> = assignments(text).into_iter().filter(|a| !a.local).map(|a| a.name).collect();
    let called = config_calls(text, parameters).filter(|call| !call.local).filter_map(|call| call.name);
    names.extend(called.map(|name| String::from_utf8_lossy(name).to_ascii_lowercase()));
    for body in block_bodies(text) {
        let literal: Vec<u8> = body.iter().copied().filter(|byte| *byte != b'"').collect();
        let words = literal.split(|b| !b.is_ascii_alphanumeric() && !b"_.$".contains(b) && b.is_ascii());
        names.extend(words.map(|word| String::from_utf8_lossy(word).to_ascii_lowercase()));
    }
    names.retain(|name| {
        name.contains('.')
            && !name.ends_with('.')
            && !name.starts_with(|c: char| c.is_ascii_digit() || c == '.')
    });
    names
}

/// Settings that affect the meaning of a literal or of a comparison with NULL. `all` and `xml` stand for
/// RESET ALL and SET XML OPTION.
const INPUT_SETTINGS: [&str; 13] = [
    "all",
    "array_nulls",
    "backslash_quote",
    "client_encoding",
    "datestyle",
    "intervalstyle",
    "lc_monetary",
    "standard_conforming_strings",
    "timezone",
    "timezone_abbreviations",
    "transform_null_equals",
    "xml",
    "xmloption",
];

/// Whether a setting affects how SQL literals are parsed. `search_path` and the role are excluded, because
/// PostgreSQL itself notices when they change.
#[must_use]
pub fn is_input_setting(name: &str) -> bool {
    INPUT_SETTINGS.iter().any(|input| name.eq_ignore_ascii_case(input))
}

/// Whether the SQL text may change a setting that affects how literals are parsed.
#[must_use]
pub fn may_change_input(text: &[u8]) -> bool {
    changes_any(text, is_input_setting)
        || config_calls(text, Parameters::default()).any(|call| call.name.is_none())
}

/// Whether the SQL text names a setting that `matches` in SET, RESET or `set_config`.
pub(crate) fn changes_any(text: &[u8], matches: impl Fn(&str) -> bool) -> bool {
    let mut called = config_calls(text, Parameters::default()).filter_map(|call| call.name);
    assignments(text).iter().any(|assignment| matches(&assignment.name))
        || called.any(|name| matches(&String::from_utf8_lossy(name)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_of_custom_settings_are_found_and_values_are_not() {
        let found = |text: &str| custom_settings(text.as_bytes(), Parameters::default());
        assert_eq!(
            found("SET App.email = 'jane.doe@example.com'; set local a.b = 1; set work_mem = 1.5"),
            ["app.email"]
        );
        assert_eq!(found("select pg_catalog.set_config('a.b.c', 'x.y', false) from s.t"), ["a.b.c"]);
        for text in [
            "set \"app\".\"x\" = 1",
            "set \"app.x\" = 1",
            "set /*c*/ app . x = 1",
            "select set_config('app.x'::text, '', false)",
        ] {
            assert!(can_track(text.as_bytes(), Parameters::default()) && found(text) == ["app.x"], "{text}");
        }
        assert_eq!(found("do $$ begin set a.b = 1; end $$; select 'c.d'"), ["a.b"]);
    }

    #[test]
    fn settings_that_affect_literal_parsing_are_detected() {
        assert!(!may_change_input(b"set local role a; select set_config('app.tenant', $1, true)"));
        for text in [
            "set local time zone 'UTC'",
            "select set_config('DateStyle', $1, true)",
            "select set_config($1, $2, true)",
        ] {
            assert!(may_change_input(text.as_bytes()), "{text}");
        }
    }

    #[test]
    fn resets_are_distinguished_from_assignments() {
        let text = b"reset a.b; set local x to default; set time zone local; set y = 'default'; select 1";
        let found = assignments(text);
        let found: Vec<_> = found.iter().map(|a| (a.name.as_str(), a.resets, a.local)).collect();
        assert_eq!(
            found,
            [("a.b", true, false), ("x", true, true), ("timezone", true, false), ("y", false, false)]
        );
    }

    #[test]
    fn only_literal_setting_names_can_be_tracked() {
        for text in [
            "set app.x = 1",
            "SET LOCAL app.x TO '1'",
            "set session work_mem = '1MB'",
            "select set_config('app.x', $1, false)",
            "select set_config($1, $2, true)",
            "set timezone to 'x'; select 1",
            "select 1",
            "select set_config('search_path', concat('a', 'b'), false), set_config('app.x', '1', false)",
        ] {
            assert!(can_track(text.as_bytes(), Parameters::default()), "{text}");
        }
        for text in [
            "do $$ begin perform set_config('app.' || k, v, false); end $$",
            "set app.U&\"x\" = 1",
            "select set_config($1, $2, false)",
            "select set_config('app'||'.x', '1', false)",
            "select set_config(E'app\\x2ex', '1', false)",
            "select \"set_config\"(name, '1', false) from names",
            "select set_config('app'\n'.x', '1', false)",
        ] {
            assert!(!can_track(text.as_bytes(), Parameters::default()), "{text}");
        }
    }
}
