//! What can be seen of a statement by its words, without parsing it.
//!
//! The truth about transactions is ReadyForQuery, and about most session state
//! the tag of CommandComplete. What remains is what must be known *before* a
//! statement is sent (is it a COMMIT?), or what no tag tells (a temporary
//! table, a session lock). A lexer is enough for that, and it costs nanoseconds.

mod assignment;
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

/// What kind of statement it is, by its first word.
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
    /// INSERT, UPDATE, DELETE, MERGE.
    Write,
    /// SELECT, VALUES, TABLE.
    Select,
    /// WITH: may read or write.
    With,
    /// COPY.
    Copy,
    /// DEALLOCATE.
    Deallocate,
    /// DISCARD.
    Discard,
    /// Anything else.
    Other,
}

/// What is known of a text.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StatementTraits {
    /// Its first statement.
    pub verb: StatementKind,
    /// There is more than one.
    pub many: bool,
    /// It changes a setting beyond the transaction, or may (SET, `set_config`).
    pub sets: bool,
    /// It makes a temporary table that outlives the transaction.
    pub temporary: bool,
    /// It declares a cursor WITH HOLD.
    pub holds: bool,
    /// It takes an advisory lock that outlives the transaction.
    pub locks: bool,
    /// It ends a transaction and begins the next at once (AND CHAIN).
    pub chains: bool,
    /// One of its statements may end the transaction block that it runs in.
    pub ends: bool,
    /// One of its statements may commit by itself outside of a block (CALL, VACUUM), or is not known.
    pub loose: bool,
    /// It may run code that changes the session unseen: a function, a trigger or a column default.
    pub opaque: bool,
    /// It calls a function that is not known to be harmless by name, or is a utility statement that may run code.
    pub calls: bool,
    /// It has a DO block.
    pub block: bool,
    /// It has a SET LOCAL, or calls `set_config`.
    pub sets_local: bool,
    /// It calls `pg_cancel_backend` or `pg_terminate_backend`.
    pub signals: bool,
    /// It releases an advisory lock.
    pub unlocks: bool,
    /// It calls `lastval` or `currval`.
    pub reads_sequence: bool,
    /// It calls `statement_timestamp`.
    pub reads_start_time: bool,
    /// It has a string with a backslash, whose end depends on the session's settings.
    pub backslash: bool,
}

impl StatementTraits {
    /// What must be assumed of a text that was not read completely or reliably.
    #[must_use]
    pub fn unread(self) -> Self {
        Self { opaque: true, calls: true, block: true, reads_sequence: true, ..self }
    }
}

/// Longest word that means something here.
const WORD_BYTES_MAX: usize = 32;

/// Reads a text. One that is cut off is read as far as it goes.
#[must_use]
pub fn classify(text: &[u8]) -> StatementTraits {
    if plain::is_plain_select(text) {
        StatementTraits { verb: StatementKind::Select, ..StatementTraits::default() }
    } else {
        read(text)
    }
}

fn read(text: &[u8]) -> StatementTraits {
    let mut traits = StatementTraits::default();
    let mut parser = StatementParser::default();
    let mut calls = reads::CallFinder::default();
    for token in Tokens::of(text) {
        if parser.queries && calls.is_unknown_call(&token) {
            (traits.calls, traits.opaque) = (true, true);
        }
        match token {
            Token::Symbol(b';') => {
                let ended = parser.ended || parser.words > 0;
                parser = StatementParser { ended, ..StatementParser::default() };
            }
            Token::Word(word) if parser.passes_over(word) => parser.words += 1,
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
    traits.sets |=
        traits.sets_local && calls::config_calls(text, Parameters::default()).any(|call| !call.local);
    traits
}

impl StatementTraits {
    /// Notes a name of a function or schema, which may have been in double quotes.
    fn name(&mut self, name: &[u8]) {
        match name {
            b"set_config" => self.sets_local = true,
            b"pg_cancel_backend" | b"pg_terminate_backend" => self.signals = true,
            b"statement_timestamp" => self.reads_start_time = true,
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

/// Where in a statement we are.
#[derive(Default)]
struct StatementParser {
    /// One came before it.
    ended: bool,
    words: u32,
    /// It is a query, in which a name before a parenthesis is a function.
    queries: bool,
    creates: bool,
    declares: bool,
    into: bool,
    prepares: bool,
    rolls: bool,
    /// It begins with SET; and whether a statement before it has set something.
    sets_first: bool,
    set_before: bool,
    /// `StatementTraits::calls` before this statement.
    called_before: bool,
    /// The text could end a block before this statement.
    could_end: bool,
    on_commit: OnCommitParser,
}

impl StatementParser {
    fn begin(&mut self, traits: &mut StatementTraits) -> bool {
        if self.words > 0 {
            return false;
        }
        traits.many |= self.ended;
        true
    }

    fn other(&mut self, traits: &mut StatementTraits) {
        if self.begin(traits) {
            (traits.loose, traits.opaque, self.queries) = (true, true, true);
            if !self.ended && traits.verb == StatementKind::Empty {
                traits.verb = StatementKind::Other;
            }
        }
        self.words += 1;
    }

    /// Whether a word means nothing where it stands. Every statement is read, and most words are such.
    fn passes_over(&self, word: &[u8]) -> bool {
        self.words > 0 && !self.into && self.on_commit.is_nowhere() && !may_mean(word)
    }

    fn word(&mut self, word: &[u8], traits: &mut StatementTraits) {
        if self.begin(traits) {
            let verb = verb(word);
            if !self.ended {
                traits.verb = verb;
            }
            // What a DO block sets is not seen, but asked for.
            self.set_before = traits.sets;
            self.sets_first = word == b"set";
            traits.sets |= matches!(word, b"set" | b"reset" | b"do");
            self.could_end = traits.ends;
            traits.ends |= matches!(word, b"commit" | b"end" | b"rollback" | b"abort");
            traits.loose |= !is_atomic(verb, word);
            traits.opaque |= !runs_no_code(verb, word);
            self.called_before = traits.calls;
            // EXPLAIN, COPY, CREATE TABLE AS and others can hold a query, or create a temporary object unannounced.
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
            // Of a prepared transaction or to a savepoint: the transaction goes on, or is another one.
            b"prepared" | b"to" if ends && self.words <= 3 => traits.verb = StatementKind::Other,
            b"no" if ends => self.into = true,
            b"chain" if ends => traits.chains = !self.into,
            b"into" => self.into = true,
            b"temp" | b"temporary" if self.creates && self.words <= 3 => {
                // The text tells what this leaves behind, so ON COMMIT DROP costs no query.
                traits.calls = self.called_before;
                self.on_commit.made(traits);
            }
            b"temp" | b"temporary" => traits.temporary |= self.creates && self.words <= 5 || self.into,
            b"hold" => traits.holds |= self.declares,
            // An UPDATE of this view is a SET.
            b"pg_settings" => traits.sets |= traits.verb == StatementKind::Write,
            // For the transaction only.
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

/// Words that mean something behind the first of a statement, but for those of ON COMMIT and after INTO.
const MEANINGS: &[&[u8]] = &[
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

/// For each first letter, and for each last one, the lengths of those words, as bits.
const LENGTHS: ([u32; 256], [u32; 256]) = {
    let (mut first, mut last) = ([0; 256], [0; 256]);
    let mut n = 0;
    while n < MEANINGS.len() {
        let word = MEANINGS[n];
        let (a, z, bit) = (word[0], word[word.len() - 1], 1 << word.len());
        first[a as usize] |= bit;
        first[a.to_ascii_uppercase() as usize] |= bit;
        last[z as usize] |= bit;
        last[z.to_ascii_uppercase() as usize] |= bit;
        n += 1;
    }
    (first, last)
};

fn may_mean(word: &[u8]) -> bool {
    let [first, .., last] = word else { return false };
    let lengths = LENGTHS.0[usize::from(*first)] & LENGTHS.1[usize::from(*last)];
    word.len() < WORD_BYTES_MAX && lengths >> word.len() & 1 != 0
}

/// Whether a statement with this first word is all or nothing, whatever happens to its server.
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
        // DISCARD changes the result of `lastval`, as code can.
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

/// Where in a text the name of a prepared statement is: `DEALLOCATE [PREPARE] name`, EXECUTE name,
/// EXPLAIN ... EXECUTE name. Names in double quotes come without them.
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
