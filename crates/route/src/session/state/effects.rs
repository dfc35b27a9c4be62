//! Tracks the session state that the current transaction may change, based on the SQL text of its statements.

use crate::sql::{self, StatementKind, StatementTraits};

/// The possible side effects of the statements sent so far. Cleared once no transaction is open and no reply
/// is outstanding.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Effects {
    /// A statement was sent that changes a setting if it succeeds.
    sets: bool,
    /// A setting that affects how SQL literals are parsed may differ from its tracked value.
    changes_input: bool,
    /// Whether the last statement that named the role set it, as opposed to resetting it.
    sets_role: Option<bool>,
    /// A statement was sent that may run code such as functions or triggers.
    may_run_code: bool,
    /// SQL was sent that the proxy could not analyze completely or reliably.
    unread: bool,
    /// A statement was sent that may begin a transaction block or wait for COPY data.
    may_stay_open: bool,
    /// A statement was sent that exports the transaction's snapshot.
    exports_snapshot: bool,
}

impl Effects {
    pub fn sets(&self) -> bool {
        self.sets
    }

    pub fn changes_input(&self) -> bool {
        self.changes_input
    }

    pub fn sets_role(&self) -> Option<bool> {
        self.sets_role
    }

    pub fn may_run_code(&self) -> bool {
        self.may_run_code
    }

    pub fn has_unread(&self) -> bool {
        self.unread
    }

    pub fn note_traits(&mut self, traits: &StatementTraits) {
        self.changes_input |= traits.block;
        self.exports_snapshot |= traits.exports_snapshot;
        self.may_stay_open |= traits.is_multi_statement
            || traits.chains
            || matches!(traits.verb, StatementKind::Begin | StatementKind::Copy);
    }

    pub fn exports_snapshot(&self) -> bool {
        self.exports_snapshot
    }

    pub fn may_stay_open(&self) -> bool {
        self.may_stay_open
    }

    /// Notes a statement that runs a function which changes settings.
    pub fn note_setting_function(&mut self) {
        self.sets = true;
    }

    /// Notes a statement that sets, resets or discards settings.
    pub fn note_assignment(&mut self, text: &[u8], traits: &StatementTraits) {
        self.changes_input |= sql::may_change_input(text);
        self.sets |= traits.sets;
    }

    pub fn note_role(&mut self, sets: bool) {
        self.sets_role = Some(sets);
    }

    pub fn note_code(&mut self) {
        self.may_run_code = true;
    }

    pub fn note_unread(&mut self) {
        (self.unread, self.may_stay_open) = (true, true);
    }

    /// Clears the flag for unanalyzed SQL at the end of a request. If `pipelined` is true, the flag is kept,
    /// because that SQL might belong to a later request.
    pub fn end_request(&mut self, pipelined: bool) {
        self.unread &= pipelined;
    }
}
