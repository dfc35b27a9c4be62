//! The state of one server connection: its prepared statements, its settings and the term in which it was
//! opened. This state stays with the connection as it passes from client to client.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use crate::prepared::Statement;
use crate::reader::Instance;
use crate::routes::TransactionOrigin;
use crate::settings::Settings;

/// The default limit on prepared statements for each server connection.
pub const PREPARED_MAX: usize = 200;

/// A prepared statement as it exists on one server connection.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PreparedCopy {
    /// The time of the last use, by `Backend::clock`.
    used: u64,
    /// The value of `StatementCache::tick` when this copy was prepared.
    pub parsed: u64,
    /// The hash of the statement's parameter and result types (`StatementShape`), once they are known.
    pub shape: Option<u64>,
    /// If set, this copy is reserved for the client statement with this `Statement::parsed` value. That
    /// client ran it under different settings, so PostgreSQL might have re-analyzed it.
    pub only_for: Option<u64>,
}

/// Session state that clients may have left in a server connection without the proxy seeing it, for example
/// through functions or triggers.
#[derive(Clone, Debug, Default)]
pub(crate) struct UntrackedState {
    /// Identifies the client that last ran functions or triggers on this connection, by its
    /// `Session::last_run`; 0 if no such code has run since the last reset.
    pub mark: u64,
    /// The results of `lastval` and `currval` may be those of another client.
    pub foreign_sequences: bool,
    /// The database has a sequence with CACHE above 1, whose unused values DISCARD SEQUENCES would waste.
    pub cached_sequences: bool,
    /// The number of resets of this connection; wraps around.
    pub resets: u8,
}

/// One connection to a server.
#[derive(Clone, Debug)]
pub struct Backend {
    /// The term in which the connection was opened; 0 for a server outside a cluster.
    pub term: u64,
    /// The timeline that the server reported; 0 if it was not queried. The proxy's `term` may be stale, so
    /// only the timeline reliably identifies the term in which a transaction ran.
    pub timeline: u32,
    /// The run of the server to which the connection leads.
    pub instance: Instance,
    /// The values of the server's ParameterStatus messages.
    pub reported: Arc<BTreeMap<String, String>>,
    on_standby: bool,
    /// The settings of the current or most recent client.
    pub settings: Arc<Settings>,
    /// The settings made before the first client used the connection. RESET returns to these values.
    pub base: Option<Arc<Settings>>,
    /// False if the connection holds leftover state and must not be given to another client.
    pub clean: bool,
    /// The `connect_query` has created temporary objects, which belong to no client.
    pub has_own_temporary: bool,
    /// Whether a reset is allowed to close all cursors, run `UNLISTEN *` and release all advisory locks. True
    /// only if `connect_query` created no such state and the user has permission to call
    /// `pg_advisory_unlock_all`.
    pub may_release_all: bool,
    pub(crate) untracked: UntrackedState,
    /// The role that `ALTER ROLE` or `ALTER DATABASE` selects at login, if any.
    pub default_role: Option<String>,
    /// Their value of [`crate::settings::RESOLVE_AUTOCOMMIT`], if any.
    pub default_resolve_autocommit: Option<bool>,
    /// An event trigger ran at login, and nothing but a new login runs it again.
    pub has_login_trigger: bool,
    /// The connection's default `search_path`, once it is known.
    pub(crate) default_search_path: Option<Vec<u8>>,
    /// The memory address of the client `Statement` that is the server's current unnamed statement, or 0 if
    /// there is none.
    pub(crate) unnamed: usize,
    prepared: BTreeMap<u64, PreparedCopy>,
    prepared_max: usize,
    /// Unusable statements that may still exist on the server. They are closed before the next Parse.
    stale: Vec<u64>,
    clock: u64,
}

impl Backend {
    #[must_use]
    pub fn new(term: u64, reported: BTreeMap<String, String>, prepared_max: usize) -> Self {
        Self {
            term,
            timeline: 0,
            instance: Instance::default(),
            on_standby: reports_standby(&reported),
            reported: Arc::new(reported),
            settings: Arc::default(),
            base: None,
            clean: true,
            has_own_temporary: false,
            may_release_all: false,
            untracked: UntrackedState::default(),
            default_role: None,
            default_resolve_autocommit: None,
            has_login_trigger: false,
            default_search_path: None,
            unnamed: 0,
            prepared: BTreeMap::new(),
            prepared_max: prepared_max.max(1),
            stale: Vec::new(),
            clock: 0,
        }
    }

    #[must_use]
    pub fn transaction_origin(&self) -> TransactionOrigin {
        TransactionOrigin { term: self.term, timeline: self.timeline }
    }

    pub(crate) fn copy_of(&mut self, id: u64) -> Option<&mut PreparedCopy> {
        self.prepared.get_mut(&id)
    }

    /// Returns the server's prepared copy of `statement`, if it is usable, and marks it as recently used. The
    /// copy must come from the statement's own Parse, or from a later one with the same parameter and result
    /// types.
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

    /// Registers statement `id`, and returns the statements to close first: an older copy, invalidated
    /// statements and, if the limit is reached, the least recently used statement.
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

    /// Whether a client may have changed this connection's session state without the proxy seeing it.
    #[must_use]
    pub fn has_untracked_state(&self) -> bool {
        self.untracked.mark != 0
    }

    /// Records that DISCARD ALL has run on the connection.
    pub fn discarded(&mut self) {
        self.forget_prepared();
        self.settings = Arc::default();
        self.untracked = UntrackedState { mark: 0, foreign_sequences: false, ..self.untracked };
    }

    /// Marks statement `id` as unusable, so that it is closed before the next Parse.
    pub fn invalidate(&mut self, id: u64) {
        self.prepared.remove(&id);
        if id != 0 && !self.stale.contains(&id) {
            self.stale.push(id);
        }
    }

    pub fn remove(&mut self, id: u64) {
        self.prepared.remove(&id);
    }

    pub fn forget_prepared(&mut self) {
        self.prepared.clear();
        self.stale.clear();
        self.unnamed = 0;
    }

    #[must_use]
    pub fn prepared(&self) -> usize {
        self.prepared.len()
    }

    /// Forgets the unnamed statement. Call this when the connection moves to another thread, where the memory
    /// address in `unnamed` could belong to a different statement.
    pub fn moved(&mut self) {
        self.unnamed = 0;
    }

    /// Records the value in the body of a ParameterStatus message. A malformed message is ignored.
    pub fn parameter_status(&mut self, body: &[u8]) {
        if let Some((name, value)) = wire::back::parameter(body) {
            self.report(name, value);
        }
    }

    /// Records the new value of a reported parameter.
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

    /// Whether the server reports `in_hot_standby` (PostgreSQL 14 and later).
    #[must_use]
    pub fn on_standby(&self) -> bool {
        self.on_standby
    }
}

fn reports_standby(reported: &BTreeMap<String, String>) -> bool {
    reported.get("in_hot_standby").is_some_and(|value| value == "on")
}
