//! Classifies SQL text by its tokens, without parsing it.
//!
//! ReadyForQuery reports the transaction status, and command tags reveal most session state. This module
//! covers what must be known *before* a statement is sent, such as whether it commits, and what no tag shows,
//! such as temporary tables and advisory locks.

mod assignment;
mod built_in;
mod calls;
mod database;
mod dependence;
mod intent;
mod on_commit;
mod plain;
mod proxy_settings;
mod reads;
mod source;
mod tokens;

pub(crate) use assignment::changes_any;
pub use assignment::{
    Assignment, assignments, can_track, custom_settings, is_input_setting, may_change_input,
};
pub use calls::{PROCESS_ID_MAX, Parameters, signals_proxy_client};
pub use database::{AdminStatement, administration};
pub use dependence::{Dependence, dependence, depends_on_syntax};
pub(crate) use intent::{has_command, has_word, requests_read_write};
use on_commit::OnCommitParser;
pub use proxy_settings::{LSN_QUERY, is_lsn_query, sets_read_after};
pub use reads::only_reads;
pub(crate) use source::{Reference, SideEffects, SourceSummary, name_hash};
use tokens::{Token, Tokens};

/// The kind of a statement, by its first keyword.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum StatementKind {
    /// Nothing but blanks, comments and semicolons.
    #[default]
    Empty,
    /// BEGIN, START TRANSACTION.
    Begin,
    /// COMMIT, END; not COMMIT PREPARED.
    Commit,
    /// ROLLBACK, ABORT; not to a savepoint, and not ROLLBACK PREPARED.
    Rollback,
    /// INSERT, UPDATE, DELETE, MERGE, and a single WITH statement that contains one.
    Write,
    /// SELECT, VALUES, TABLE.
    Select,
    /// Any other WITH.
    With,
    Copy,
    Deallocate,
    Discard,
    Other,
}

/// The properties of a query text, which may contain several statements.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StatementTraits {
    /// The kind of the first statement.
    pub verb: StatementKind,
    /// The text has more than one statement.
    pub is_multi_statement: bool,
    /// May change a setting beyond the transaction (SET, `set_config`).
    pub sets: bool,
    /// Creates a temporary object that outlives the transaction.
    pub temporary: bool,
    /// Declares a cursor WITH HOLD.
    pub holds: bool,
    /// Takes a session-level advisory lock.
    pub locks: bool,
    /// Ends a transaction with AND CHAIN.
    pub chains: bool,
    /// May end the current transaction block.
    pub ends: bool,
    /// May commit internally outside a block (CALL, VACUUM), or is not recognized.
    pub may_self_commit: bool,
    /// May run code that changes the session invisibly: a function, a trigger or a column default.
    pub may_run_code: bool,
    /// Calls a function that is not known to be harmless, or is a utility statement that may run code.
    pub calls: bool,
    /// Contains a DO block.
    pub block: bool,
    /// Contains SET LOCAL, or calls `set_config`.
    pub sets_local: bool,
    /// Calls `pg_cancel_backend` or `pg_terminate_backend`.
    pub signals: bool,
    /// Releases an advisory lock.
    pub unlocks: bool,
    /// Calls `lastval` or `currval`.
    pub reads_sequence: bool,
    /// Calls `statement_timestamp`.
    pub reads_start_time: bool,
    /// Calls `pg_export_snapshot`.
    pub exports_snapshot: bool,
    /// Contains a string with a backslash, so the end of the string depends on the session's settings.
    pub backslash: bool,
}

impl StatementTraits {
    /// Whether the text is one INSERT, UPDATE, DELETE or MERGE.
    pub(crate) fn is_single_write(&self) -> bool {
        self.verb == StatementKind::Write && !self.is_multi_statement
    }

    /// Adds the worst-case traits for SQL that could not be analyzed completely or reliably.
    #[must_use]
    pub fn unread(self) -> Self {
        Self { may_run_code: true, calls: true, block: true, reads_sequence: true, ..self }
    }
}

/// No keyword that the classifier looks for is longer than this.
const WORD_BYTES_MAX: usize = 32;

/// Classifies a query text, which may be truncated.
#[must_use]
pub fn classify(text: &[u8]) -> StatementTraits {
    plain::classify(text).unwrap_or_else(|| read(text))
}

#[inline(never)]
fn read(text: &[u8]) -> StatementTraits {
    let mut traits = StatementTraits::default();
    let mut parser = StatementParser::default();
    let mut calls = reads::CallFinder::default();
    for token in Tokens::of(text) {
        if (parser.queries || parser.words == 0) && calls.is_unknown_call(&token) {
            (traits.calls, traits.may_run_code) = (true, true);
        }
        match token {
            Token::Symbol(b';') => {
                let ended = parser.ended || parser.words > 0;
                parser = StatementParser { ended, ..StatementParser::default() };
            }
            Token::Word(word) if parser.can_skip(word) => parser.words += 1,
            Token::Word(word) => {
                let mut lower = [0; WORD_BYTES_MAX];
                parser.word(lowercase(word, &mut lower), &mut traits);
            }
            Token::Quoted(name) => {
                parser.on_commit.symbol(b'"');
                parser.other(&mut traits);
                traits.name(name.strip_prefix(b"\"").and_then(|n| n.strip_suffix(b"\"")).unwrap_or(name));
            }
            Token::Symbol(symbol) => {
                parser.on_commit.symbol(symbol);
                parser.other(&mut traits);
            }
            Token::Literal(text) => {
                traits.backslash |= text.contains(&b'\\');
                parser.on_commit.literal(text);
                parser.other(&mut traits);
            }
        }
    }
    let is_single_with = traits.verb == StatementKind::With && !traits.is_multi_statement;
    if is_single_with && has_word(text, &["delete", "insert", "merge", "update"]) {
        traits.verb = StatementKind::Write;
    }
    traits.sets |=
        traits.sets_local && calls::config_calls(text, Parameters::default()).any(|call| !call.local);
    traits
}

impl StatementTraits {
    /// Sets the flags that a function or schema name implies. The name may have been double-quoted.
    fn name(&mut self, name: &[u8]) {
        match name {
            b"set_config" => self.sets_local = true,
            b"pg_cancel_backend" | b"pg_terminate_backend" => self.signals = true,
            b"statement_timestamp" => self.reads_start_time = true,
            b"pg_export_snapshot" => self.exports_snapshot = true,
            b"pg_temp" => self.temporary = true,
            b"pg_advisory_lock"
            | b"pg_advisory_lock_shared"
            | b"pg_try_advisory_lock"
            | b"pg_try_advisory_lock_shared" => self.locks = true,
            b"pg_advisory_unlock" | b"pg_advisory_unlock_all" | b"pg_advisory_unlock_shared" => {
                self.unlocks = true
            }
            b"currval" | b"lastval" => self.reads_sequence = true,
            _ => {}
        }
    }
}

/// The classifier's state within one statement.
#[derive(Default)]
struct StatementParser {
    /// An earlier statement precedes this one in the text.
    ended: bool,
    words: u32,
    /// The statement is a query, in which a name before a parenthesis is a function call.
    queries: bool,
    creates: bool,
    declares: bool,
    into: bool,
    prepares: bool,
    rolls: bool,
    /// The statement begins with SET.
    sets_first: bool,
    /// `StatementTraits::sets` before this statement.
    set_before: bool,
    /// `StatementTraits::calls` before this statement.
    called_before: bool,
    /// `StatementTraits::ends` before this statement.
    could_end: bool,
    on_commit: OnCommitParser,
}

impl StatementParser {
    fn begin(&mut self, traits: &mut StatementTraits) -> bool {
        if self.words > 0 {
            return false;
        }
        traits.is_multi_statement |= self.ended;
        true
    }

    fn other(&mut self, traits: &mut StatementTraits) {
        if self.begin(traits) {
            (traits.may_self_commit, traits.may_run_code, self.queries) = (true, true, true);
            if !self.ended && traits.verb == StatementKind::Empty {
                traits.verb = StatementKind::Other;
            }
        }
        self.words += 1;
    }

    /// Whether a word can be skipped. This fast path applies to most words.
    fn can_skip(&self, word: &[u8]) -> bool {
        self.words > 0 && !self.into && self.on_commit.is_inactive() && !may_be_significant(word)
    }

    fn word(&mut self, word: &[u8], traits: &mut StatementTraits) {
        if self.begin(traits) {
            let verb = verb(word);
            if !self.ended {
                traits.verb = verb;
            }
            // A DO block may set anything, so the settings are read from the server afterward.
            self.set_before = traits.sets;
            self.sets_first = word == b"set";
            traits.sets |= matches!(word, b"set" | b"reset" | b"do");
            self.could_end = traits.ends;
            traits.ends |= matches!(word, b"commit" | b"end" | b"rollback" | b"abort");
            traits.may_self_commit |= !is_atomic(verb, word);
            traits.may_run_code |= !runs_no_code(verb, word);
            self.called_before = traits.calls;
            // EXPLAIN, COPY, CREATE TABLE AS and others can contain a query or implicitly create a temporary
            // object.
            traits.calls |=
                matches!(verb, StatementKind::Other | StatementKind::Copy) && !runs_no_code(verb, word);
            traits.block |= word == b"do";
            self.queries = matches!(verb, StatementKind::Select | StatementKind::With);
            self.prepares = word == b"prepare";
            self.rolls = word == b"rollback" || word == b"abort" || word == b"commit";
            self.creates = word == b"create";
            self.declares = word == b"declare";
        }
        self.words += 1;
        self.on_commit.word(word, traits);
        let ends = matches!(traits.verb, StatementKind::Commit | StatementKind::Rollback) && !self.ended;
        if self.rolls && self.words <= 3 && matches!(word, b"prepared" | b"to") {
            traits.ends = self.could_end;
        }
        match word {
            b"transaction" if self.prepares && self.words == 2 => traits.ends = true,
            // COMMIT PREPARED, ROLLBACK PREPARED and ROLLBACK TO do not end the current transaction.
            b"prepared" | b"to" if ends && self.words <= 3 => traits.verb = StatementKind::Other,
            b"no" if ends => self.into = true,
            b"chain" if ends => traits.chains = !self.into,
            b"into" => self.into = true,
            b"temp" | b"temporary" if self.creates && self.words <= 3 => {
                // Do not treat CREATE TEMP as running unknown code. Its effects are all visible in the SQL,
                // so a table with ON COMMIT DROP needs no later check for session state.
                traits.calls = self.called_before;
                self.on_commit.made(traits);
            }
            b"temp" | b"temporary" => traits.temporary |= self.creates && self.words <= 5 || self.into,
            b"hold" => traits.holds |= self.declares,
            // An UPDATE of this view is a SET.
            b"pg_settings" => traits.sets |= traits.verb == StatementKind::Write,
            // These forms of SET last only until the end of the transaction.
            b"local" | b"transaction" | b"constraints" if self.sets_first && self.words == 2 => {
                traits.sets = self.set_before;
                traits.sets_local |= word == b"local";
            }
            _ => {
                traits.name(word);
                self.into &= ends || matches!(word, b"local" | b"global");
            }
        }
    }
}

/// The words that affect classification after a statement's first keyword. Words in an ON COMMIT clause or
/// after INTO are handled separately.
const SIGNIFICANT_WORDS: &[&[u8]] = &[
    b"chain",
    b"constraints",
    b"currval",
    b"hold",
    b"into",
    b"lastval",
    b"local",
    b"no",
    b"pg_advisory_lock",
    b"pg_advisory_lock_shared",
    b"pg_advisory_unlock",
    b"pg_advisory_unlock_all",
    b"pg_advisory_unlock_shared",
    b"pg_cancel_backend",
    b"pg_export_snapshot",
    b"pg_settings",
    b"pg_temp",
    b"pg_terminate_backend",
    b"pg_try_advisory_lock",
    b"pg_try_advisory_lock_shared",
    b"prepared",
    b"set_config",
    b"statement_timestamp",
    b"temp",
    b"temporary",
    b"to",
    b"transaction",
];

/// A quick filter for `SIGNIFICANT_WORDS`. In the first table, bit `n` of a letter's entry is set if a word
/// of length `n` starts with that letter. The second table does the same for last letters.
const LENGTHS: ([u32; 256], [u32; 256]) = {
    let (mut first, mut last) = ([0; 256], [0; 256]);
    let mut n = 0;
    while n < SIGNIFICANT_WORDS.len() {
        let word = SIGNIFICANT_WORDS[n];
        let (a, z, bit) = (word[0], word[word.len() - 1], 1 << word.len());
        first[a as usize] |= bit;
        first[a.to_ascii_uppercase() as usize] |= bit;
        last[z as usize] |= bit;
        last[z.to_ascii_uppercase() as usize] |= bit;
        n += 1;
    }
    (first, last)
};

fn may_be_significant(word: &[u8]) -> bool {
    let [first, .., last] = word else { return false };
    let lengths = LENGTHS.0[usize::from(*first)] & LENGTHS.1[usize::from(*last)];
    word.len() < WORD_BYTES_MAX && lengths >> word.len() & 1 != 0
}

/// Whether a statement with this first keyword is atomic even if the server crashes.
fn is_atomic(verb: StatementKind, word: &[u8]) -> bool {
    match verb {
        StatementKind::Begin | StatementKind::Commit | StatementKind::Rollback => true,
        StatementKind::Write | StatementKind::Select | StatementKind::With | StatementKind::Copy => true,
        StatementKind::Other => matches!(word, b"fetch" | b"show"),
        StatementKind::Empty | StatementKind::Deallocate | StatementKind::Discard => false,
    }
}

/// Whether a statement with this first word runs no code other than the functions that it names.
fn runs_no_code(verb: StatementKind, word: &[u8]) -> bool {
    use StatementKind::{
        Begin, Commit, Copy, Deallocate, Discard, Empty, Other, Rollback, Select, With, Write,
    };
    match verb {
        Begin | Commit | Rollback | Select | Deallocate => true,
        Other => {
            matches!(word, b"set" | b"reset" | b"show" | b"savepoint" | b"release" | b"lock" | b"close")
                || matches!(word, b"listen" | b"unlisten" | b"notify")
        }
        // DISCARD counts as running code, because it changes the result of `lastval`.
        Empty | Write | With | Copy | Discard => false,
    }
}

fn verb(word: &[u8]) -> StatementKind {
    match word {
        b"begin" | b"start" => StatementKind::Begin,
        b"commit" | b"end" => StatementKind::Commit,
        b"rollback" | b"abort" => StatementKind::Rollback,
        b"insert" | b"update" | b"delete" | b"merge" => StatementKind::Write,
        b"select" | b"values" | b"table" => StatementKind::Select,
        b"with" => StatementKind::With,
        b"copy" => StatementKind::Copy,
        b"deallocate" => StatementKind::Deallocate,
        b"discard" => StatementKind::Discard,
        _ => StatementKind::Other,
    }
}

/// The range of the statement name, without quotes, in `DEALLOCATE [PREPARE] name` or `[EXPLAIN ...] EXECUTE
/// name`.
#[must_use]
pub fn prepared_name(text: &[u8]) -> Option<core::ops::Range<usize>> {
    let mut lower = [0; WORD_BYTES_MAX];
    let (mut explains, mut follows) = (false, false);
    for token in Tokens::of(text) {
        let bytes = match token {
            Token::Word(bytes) | Token::Quoted(bytes) => bytes,
            // What follows is another statement.
            Token::Symbol(b';') if explains || follows => return None,
            Token::Symbol(_) | Token::Literal(_) => continue,
        };
        let at = bytes.as_ptr() as usize - text.as_ptr() as usize;
        let quotes = usize::from(bytes.first() == Some(&b'"'));
        if follows && quotes == 0 && bytes.eq_ignore_ascii_case(b"prepare") {
            continue;
        }
        if follows {
            let range = at + quotes..(at + bytes.len()).saturating_sub(quotes);
            let keyword = quotes == 0 && bytes.eq_ignore_ascii_case(b"all");
            return (!keyword && range.start < range.end).then_some(range);
        }
        match lowercase(bytes, &mut lower) {
            b"deallocate" | b"execute" => follows = true,
            b"explain" => explains = true,
            b"analyze" | b"verbose" | b"costs" | b"buffers" | b"format" | b"json" | b"off" | b"on"
                if explains => {}
            _ => return None,
        }
    }
    None
}

fn lowercase<'a>(word: &[u8], room: &'a mut [u8; WORD_BYTES_MAX]) -> &'a [u8] {
    let Some(room) = room.get_mut(..word.len()) else { return b"" };
    room.copy_from_slice(word);
    room.make_ascii_lowercase();
    room
}

#[cfg(test)]
mod tests;
