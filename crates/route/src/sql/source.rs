//! Scans a function's source for the session state that it might create and the objects that it refers to.
//!
//! The source is not parsed, so the result can include effects that the function does not have.

use alloc::string::String;
use alloc::vec::Vec;

use super::assignment::first_assignment;
use super::calls::{Parameters, config_calls};
use super::intent::has_word;
use super::tokens::{Token, Tokens};
use crate::pin::{Pin, Pins};
use crate::settings::SEED;

/// The maximum depth to which SQL in nested string literals is analyzed.
const NESTING_MAX: u8 = 3;

/// Functions of PostgreSQL and of common extensions whose effect lasts until the connection ends and cannot be queried.
const LASTING: [&[u8]; 8] = [
    b"dblink_connect",
    b"dblink_connect_u",
    b"isn_weak",
    b"pg_backup_start",
    b"pg_replication_origin_session_setup",
    b"pg_start_backup",
    b"sepgsql_setcon",
    b"setseed",
];
/// Like `LASTING`, for the `set_user` extension. Applications give their own functions these names too, so
/// only compiled functions are matched.
const LASTING_IF_COMPILED: [&[u8]; 3] = [b"set_session_auth", b"set_user", b"set_user_u"];

/// The commands that dynamic SQL usually runs.
const COMMANDS: [&str; 7] = ["alter", "create", "delete", "drop", "insert", "select", "update"];

/// What running some code may leave in a session.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct SideEffects {
    /// The reasons to pin the client to its server as soon as the statement starts.
    pub pins: Pins,
    /// The kinds of pinning state to look for on the server after the transaction.
    pub checks: Pins,
    /// The code changes a setting beyond the transaction.
    pub sets: bool,
    /// The custom settings that the code changes, as a bitmask over the function catalog's list of custom
    /// settings.
    pub custom: u128,
    /// The code is compiled or runs dynamic SQL, so it may have other effects.
    pub unknown: bool,
    /// The code runs dynamic SQL.
    pub dynamic: bool,
    /// The code calls `lastval` or `currval`.
    pub reads_sequence: bool,
}

impl SideEffects {
    /// The worst-case side effects of SQL whose text is unknown. The session checks that they require are too
    /// expensive to use for all unknown code.
    pub fn of_any_command() -> Self {
        let mut effects = Self { unknown: true, dynamic: true, ..Self::default() };
        for pin in [Pin::AdvisoryLock, Pin::HeldCursor, Pin::Listen, Pin::SqlPrepared] {
            effects.checks.add(pin);
        }
        effects
    }

    #[must_use]
    pub fn union(self, other: Self) -> Self {
        Self {
            pins: self.pins.union(other.pins),
            checks: self.checks.union(other.checks),
            sets: self.sets || other.sets,
            custom: self.custom | other.custom,
            unknown: self.unknown || other.unknown,
            dynamic: self.dynamic || other.dynamic,
            reads_sequence: self.reads_sequence || other.reads_sequence,
        }
    }

    /// Whether the code changes settings, pins the client to its server, or needs a check for session state.
    pub fn is_specific(self) -> bool {
        self.sets || !self.pins.union(self.checks).is_empty()
    }

    fn pin_until_checked(&mut self, pin: Pin) {
        self.pins.add(pin);
        self.checks.add(pin);
    }
}

/// A use of a database object, by the hash of its name. Schemas, argument types and case are ignored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Reference {
    Call(u64),
    Read(u64),
    Write(u64),
}

pub(crate) fn name_hash(name: &[u8]) -> u64 {
    name.iter()
        .fold(0, |hash, byte| (hash ^ u64::from(byte.to_ascii_lowercase())).wrapping_mul(0x100_0000_01b3))
}

/// The direct side effects of SQL source, and the objects that it refers to, whose own effects are not
/// included.
#[derive(Debug, Default)]
pub(crate) struct SourceSummary {
    pub effects: SideEffects,
    /// The names of the custom settings that the SQL source sets.
    pub custom: Vec<String>,
    pub references: Vec<Reference>,
}

impl SourceSummary {
    /// Summarizes a function's source. If `is_sql` is false, the function is written in another language and
    /// contains SQL only in string literals.
    pub fn of_function(source: &[u8], is_sql: bool) -> Self {
        let mut summary = Self::default();
        let dynamic = !is_sql || has_word(source, &["execute"]);
        (summary.effects.dynamic, summary.effects.unknown) = (dynamic, dynamic);
        summary.read_code(source, is_sql, if dynamic { NESTING_MAX } else { 0 });
        // Ignore sequence reads in a function that also advances a sequence. It reads the value that it just
        // generated, so DISCARD SEQUENCES would only waste cached values.
        summary.effects.reads_sequence &= !has_word(source, &["insert", "nextval"]);
        // If the function runs dynamic SQL but none of its string literals contains a command, the SQL comes
        // from its input and could do anything.
        if is_sql
            && dynamic
            && !Tokens::of(source).filter_map(contents).any(|string| has_word(&string, &COMMANDS))
        {
            summary.effects = summary.effects.union(SideEffects::of_any_command());
        }
        summary
    }

    /// Summarizes a function of which only the name is known.
    pub fn of_compiled(name: &[u8]) -> Self {
        let mut summary = Self::default();
        summary.effects.unknown = true;
        if LASTING.contains(&name) || LASTING_IF_COMPILED.contains(&name) {
            summary.effects.pins.add(Pin::FunctionState);
        }
        summary
    }

    /// Summarizes the function calls in a client's statement. If `block` is set, it contains a DO block, so
    /// its string literals are scanned too.
    pub fn of_statement(text: &[u8], block: bool) -> Self {
        let mut summary = Self::default();
        summary.read_references(text);
        if block {
            Tokens::of(text).filter_map(contents).for_each(|body| summary.read_references(&body));
        }
        summary
    }

    /// Adds the effects of `text`, following nested strings up to `nesting` levels. `at_start` is false if
    /// `text` begins in the middle of a statement.
    fn read_code(&mut self, text: &[u8], mut at_start: bool, nesting: u8) {
        self.read_references(text);
        for call in config_calls(text, Parameters::default()).filter(|call| !call.local) {
            self.note_setting(&String::from_utf8_lossy(call.name.unwrap_or_default()).to_ascii_lowercase());
        }
        let (mut tokens, mut previous) = (Tokens::of(text), Token::Symbol(b';'));
        let mut executes = false;
        while let (rest, Some(token)) = (tokens.rest(), tokens.next()) {
            if at_start {
                self.read_command(token, rest);
            }
            let creates = previous.is_any(&["create", "global", "local", "replace"]);
            if creates && token.is_any(&["temp", "temporary"]) || token.is(b"pg_temp") {
                self.effects.checks.add(Pin::Temporary);
            }
            if previous.is(b"with") && token.is(b"hold") {
                self.effects.checks.add(Pin::HeldCursor);
            }
            if nesting > 0
                && let Some(mut string) = contents(token)
            {
                fill_first_placeholder(&mut string, tokens.rest());
                self.read_code(&string, executes || is_session_assignment(&string), nesting - 1);
            }
            at_start =
                matches!(token, Token::Symbol(b';')) || token.is_any(&["begin", "else", "loop", "then"]);
            executes = token.is(b"execute")
                || executes && (token.is(b"format") || matches!(token, Token::Symbol(b'(')));
            previous = token;
        }
    }

    /// Notes the statement at the start of `text`, whose first token is `verb`.
    fn read_command(&mut self, verb: Token<'_>, text: &[u8]) {
        if verb.is(b"listen") {
            self.effects.pin_until_checked(Pin::Listen);
        } else if verb.is(b"unlisten") {
            self.effects.checks.add(Pin::Listen);
        } else if verb.is_any(&["deallocate", "prepare"]) {
            self.effects.checks.add(Pin::SqlPrepared);
        } else if verb.is(b"load") && matches!(Tokens::of(text).nth(1), Some(Token::Literal(_))) {
            self.effects.pins.add(Pin::Loaded);
        } else if verb.is_any(&["reset", "set"])
            && let Some(assignment) = first_assignment(text).filter(|assignment| !assignment.local)
            && !["constraints", "transaction"].contains(&assignment.name.as_str())
        {
            self.note_setting(&assignment.name);
        }
    }

    fn note_setting(&mut self, name: &str) {
        self.effects.sets = true;
        // The name is completed at run time, by concatenation or by `format`.
        if name.is_empty() || name.ends_with('.') || name.contains(['%', '\'']) {
            self.effects.pins.add(Pin::Settings);
        } else if name == SEED {
            self.effects.pins.add(Pin::FunctionState);
        } else if name.contains('.') {
            self.custom.push(name.into());
        }
    }

    fn read_references(&mut self, text: &[u8]) {
        let (mut previous, mut writes) = (None, false);
        for token in Tokens::of(text) {
            if let (Token::Symbol(b'('), Some(name)) = (token, previous) {
                self.note_call(name);
            }
            previous = token.name().filter(|name| !name.first().is_some_and(u8::is_ascii_digit));
            if let Some(hash) = previous.map(name_hash) {
                self.references.push(Reference::Read(hash));
                self.references.extend(writes.then_some(Reference::Write(hash)));
            }
            writes |= token.is_any(&["copy", "delete", "insert", "merge", "truncate", "update"]);
            writes &= !matches!(token, Token::Symbol(b';'));
        }
    }

    fn note_call(&mut self, name: &[u8]) {
        self.references.push(Reference::Call(name_hash(name)));
        let name = name.to_ascii_lowercase();
        let starts = |prefix: &str| name.starts_with(prefix.as_bytes());
        if starts("pg_advisory_lock") || starts("pg_try_advisory_lock") {
            self.effects.pin_until_checked(Pin::AdvisoryLock);
        } else if starts("pg_advisory_unlock") {
            self.effects.checks.add(Pin::AdvisoryLock);
        } else if starts("pg_") && name.ends_with(b"_replication_slot") {
            self.effects.checks.add(Pin::TemporarySlot);
        } else if LASTING.contains(&name.as_slice()) {
            self.effects.pins.add(Pin::FunctionState);
        }
        self.effects.reads_sequence |= name == b"currval" || name == b"lastval";
        // This function of pg_trgm changes a setting.
        self.effects.sets |= name == b"set_limit";
    }
}

/// Whether a string literal looks like a SET statement rather than the SET clause of an UPDATE. Used for
/// strings that are not passed directly to EXECUTE.
fn is_session_assignment(string: &[u8]) -> bool {
    Tokens::of(string).next().is_some_and(|verb| verb.is(b"set"))
        && first_assignment(string)
            .is_some_and(|a| a.name.contains('.') || ["role", "search_path"].contains(&&*a.name))
}

/// Substitutes the first argument of an SQL `format()` call into `string`, if that argument is a string
/// literal. `after` is the SQL that follows the format string.
fn fill_first_placeholder(string: &mut Vec<u8>, after: &[u8]) {
    let next: Vec<Token<'_>> = Tokens::of(after).take(3).collect();
    if let [Token::Symbol(b','), Token::Literal(quoted @ [b'\'', bare @ .., _]), Token::Symbol(b',' | b')')] =
        next[..]
        && let Some(at) = string.windows(2).position(|pair| pair[0] == b'%')
    {
        let value = if string[at + 1] == b'L' { quoted } else { bare };
        string.splice(at..at + 2, value.iter().copied());
    }
}

/// The text between the quotes of a token.
fn contents(token: Token<'_>) -> Option<Vec<u8>> {
    match token {
        Token::Literal([quote @ b'\'', inside @ .., _]) | Token::Quoted([quote, inside @ .., _]) => {
            let mut is_second = true;
            let is_kept = |byte: &&u8| {
                is_second ^= *byte == quote;
                *byte != quote || !is_second
            };
            Some(inside.iter().filter(is_kept).copied().collect())
        }
        Token::Literal(dollar_quoted) => Some(dollar_quoted.into()),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn summary(source: &str) -> SourceSummary {
        SourceSummary::of_function(source.as_bytes(), true)
    }

    #[test]
    fn ordinary_functions_have_no_effects() {
        for source in [
            "begin update t set n = 1; set local a.b = 1; set constraints all deferred; end",
            "select set_config('app.' || $1, $2, true), pg_advisory_xact_lock(1) -- pg_advisory_lock(1)",
            "declare temp int; load int; begin execute 'update ' || t || ' set ' || c || ' = 1'; end",
            "begin if op in ('set', 'reset', 'listen') then raise 'Set % first', op; end if; execute 'select ' || q; end",
            "begin q := 'update t'; q := q || format(' SET %I = $1', c); execute q; perform set_user(1); end",
        ] {
            assert!(!summary(source).effects.is_specific(), "{source}");
        }
    }

    #[test]
    fn dynamic_sql_triggers_an_advisory_lock_check_without_pinning_the_client() {
        let effects = summary("begin execute q; end").effects;
        assert!(effects.checks.has(Pin::AdvisoryLock) && effects.pins.is_empty());
    }

    #[test]
    fn literal_setting_names_are_tracked_and_computed_names_pin_the_client() {
        for source in [
            "select set_config('App.Tenant'::text, $1, false)",
            "begin if true then set \"app\".tenant to 1; end if; end",
            "begin execute format('select set_config(%L, %L, %L)', 'app.tenant', t, 'false'); end",
            "begin q := 'set app.tenant = ' || t; execute q; end",
            "begin execute format('set session app.tenant = %L', t); end",
            "begin execute 'select set_config(''app.tenant'', $1, false)' using t; end",
        ] {
            let found = summary(source);
            assert!(found.effects.sets && found.effects.pins.is_empty(), "{source}");
            assert_eq!(found.custom, ["app.tenant"], "{source}");
        }
        for source in [
            "select set_config('app.' || $1, $2, false)",
            "begin execute format('set app.%I = 1', k); end",
            "begin execute 'set ' || k || ' = 1'; end",
        ] {
            assert!(summary(source).effects.pins.has(Pin::Settings), "{source}");
        }
    }
}
