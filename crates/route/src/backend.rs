//! What is known of one connection to a server, whoever uses it.
//!
//! Stays with the connection in its pool. Whoever gets it sees what it has
//! prepared, how it is set up, and in which term it was opened.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use crate::prepared::Statement;
use crate::routes::TransactionOrigin;
use crate::settings::Settings;

/// Statements that a server keeps prepared unless its pool says otherwise.
pub const PREPARED_MAX: usize = 200;

/// A server's copy of a statement.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PreparedCopy {
    /// When it was last used, by the connection's own clock.
    used: u64,
    /// When it was prepared, by `StatementCache::tick`.
    pub parsed: u64,
    /// The hash of its `StatementShape`, once that is known.
    pub shape: Option<u64>,
    /// `Statement::parsed` of the only statement that it may stand for. It was used under other settings than its
    /// name implies, and PostgreSQL may have analyzed it again under those.
    pub only_for: Option<u64>,
}

/// What clients may have left in a connection that the proxy does not track.
#[derive(Clone, Debug, Default)]
pub(crate) struct UntrackedState {
    /// Identifies the client that last ran code here, and that run; 0 if nothing was run since the last reset.
    pub mark: u64,
    /// The results of `lastval` and `currval` may be those of another client.
    pub foreign_sequences: bool,
    /// The database has a sequence with CACHE above 1, whose unused values DISCARD SEQUENCES would waste.
    pub cached_sequences: bool,
    /// How often it was reset; wraps around.
    pub resets: u8,
}

/// One connection to a server.
#[derive(Clone, Debug)]
pub struct Backend {
    /// The term in which it was opened; 0 for a server that no cluster manages.
    pub term: u64,
    /// The timeline that its server writes on, as it said itself; 0 where it was not asked. A term that a proxy
    /// believes in may be over: only this tells in which a transaction ran.
    pub timeline: u32,
    /// What it reports of itself (ParameterStatus).
    pub reported: Arc<BTreeMap<String, String>>,
    on_standby: bool,
    /// What its present or last client has set.
    pub settings: Arc<Settings>,
    /// What was set in it before its first client came, and what RESET goes back to; `None`: nothing.
    pub base: Option<Arc<Settings>>,
    /// Whether it can be given to somebody else: false once something was left behind in it.
    pub clean: bool,
    /// Its `connect_query` has made temporary objects, which belong to no client.
    pub has_own_temporary: bool,
    /// A reset may remove its cursors, channels and advisory locks: none belongs to a `connect_query`, and its user may
    /// call `pg_advisory_unlock_all`.
    pub may_release_all: bool,
    pub(crate) untracked: UntrackedState,
    /// The role that `ALTER ROLE` or `ALTER DATABASE` selects at login, if any.
    pub default_role: Option<String>,
    /// Its `search_path` when nothing is set, once that is known.
    pub(crate) default_search_path: Option<Vec<u8>>,
    /// The unnamed statement that it holds: the address of the client's, as no two live ones share it.
    pub(crate) unnamed: usize,
    prepared: BTreeMap<u64, PreparedCopy>,
    prepared_max: usize,
    /// Prepared there and unknown here: to be closed before the next is prepared.
    stale: Vec<u64>,
    clock: u64,
}

impl Backend {
    /// One that was just opened.
    #[must_use]
    pub fn new(term: u64, reported: BTreeMap<String, String>, prepared_max: usize) -> Self {
        Self {
            term,
            timeline: 0,
            on_standby: reports_standby(&reported),
            reported: Arc::new(reported),
            settings: Arc::default(),
            base: None,
            clean: true,
            has_own_temporary: false,
            may_release_all: false,
            untracked: UntrackedState::default(),
            default_role: None,
            default_search_path: None,
            unnamed: 0,
            prepared: BTreeMap::new(),
            prepared_max: prepared_max.max(1),
            stale: Vec::new(),
            clock: 0,
        }
    }

    /// Where what it runs now is run.
    #[must_use]
    pub fn transaction_origin(&self) -> TransactionOrigin {
        TransactionOrigin { term: self.term, timeline: self.timeline }
    }

    /// Its copy of statement `id`.
    pub(crate) fn copy_of(&mut self, id: u64) -> Option<&mut PreparedCopy> {
        self.prepared.get_mut(&id)
    }

    /// Its copy of a statement, if that means what the statement does; marks it as just used. That is the copy
    /// made by the statement's own Parse, or a later one of the same shape.
    pub(crate) fn usable(&mut self, statement: &Statement) -> Option<&mut PreparedCopy> {
        self.clock += 1;
        let copy = self.prepared.get_mut(&statement.id)?;
        copy.used = self.clock;
        let same_shape = match &statement.shape {
            Some(shape) => copy.shape == Some(shape.hash),
            None => !statement.is_analyzed(),
        };
        let fits = copy.parsed == statement.parsed || copy.parsed > statement.parsed && same_shape;
        (fits && copy.only_for.is_none_or(|owner| owner == statement.parsed)).then_some(copy)
    }

    /// Statement `id` is about to be prepared at the time `parsed`. Gives those that must be closed before: an
    /// older copy, what can't be used any more, and, when it is full, the longest unused.
    pub(crate) fn make_room(&mut self, id: u64, parsed: u64) -> Vec<u64> {
        self.clock += 1;
        let mut close = core::mem::take(&mut self.stale);
        close.extend(self.prepared.remove(&id).map(|_| id));
        let full = self.prepared.len() >= self.prepared_max;
        let oldest = || self.prepared.iter().min_by_key(|(_, copy)| copy.used).map(|(id, _)| *id);
        if let Some(oldest) = if full { oldest() } else { None } {
            self.prepared.remove(&oldest);
            close.push(oldest);
        }
        self.prepared.insert(id, PreparedCopy { used: self.clock, parsed, shape: None, only_for: None });
        close
    }

    /// Whether a client may have changed settings in it that are not tracked.
    #[must_use]
    pub fn has_untracked_state(&self) -> bool {
        self.untracked.mark != 0
    }

    /// DISCARD ALL has run in it.
    pub fn discarded(&mut self) {
        self.forget_prepared();
        self.settings = Arc::default();
        self.untracked = UntrackedState { mark: 0, foreign_sequences: false, ..self.untracked };
    }

    /// Statement `id` is there, and can't be used any more.
    pub fn invalidate(&mut self, id: u64) {
        self.prepared.remove(&id);
        if id != 0 && !self.stale.contains(&id) {
            self.stale.push(id);
        }
    }

    /// Statement `id` is not prepared any more, or never was.
    pub fn remove(&mut self, id: u64) {
        self.prepared.remove(&id);
    }

    /// Nothing is prepared any more.
    pub fn forget_prepared(&mut self) {
        self.prepared.clear();
        self.stale.clear();
        self.unnamed = 0;
    }

    /// How many statements are prepared.
    #[must_use]
    pub fn prepared(&self) -> usize {
        self.prepared.len()
    }

    /// It goes to another thread, where the address of an unnamed statement may be another's.
    pub fn moved(&mut self) {
        self.unnamed = 0;
    }

    /// Takes the body of a ParameterStatus, and ignores a malformed one.
    pub fn parameter_status(&mut self, body: &[u8]) {
        if let Some((name, value)) = wire::back::parameter(body) {
            self.report(name, value);
        }
    }

    /// It says what one of its settings is now.
    pub fn report(&mut self, name: &[u8], value: &[u8]) {
        let text = |b: &[u8]| String::from_utf8_lossy(b).into_owned();
        let name = text(name);
        let value = text(value);
        if self.reported.get(&name) != Some(&value) {
            let reported = Arc::make_mut(&mut self.reported);
            reported.insert(name, value);
            self.on_standby = reports_standby(reported);
        }
    }

    /// Whether its server says that it is a standby (from PostgreSQL 14 on).
    #[must_use]
    pub fn on_standby(&self) -> bool {
        self.on_standby
    }
}

fn reports_standby(reported: &BTreeMap<String, String>) -> bool {
    reported.get("in_hot_standby").is_some_and(|value| value == "on")
}
