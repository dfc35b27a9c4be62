//! The client's prepared statements and portals, under the names that the client gave them.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, VecDeque};
use alloc::sync::Arc;
use alloc::vec::Vec;

use wire::back::{self, Diagnostic};
use wire::front;

use super::pipeline::Pipeline;
use super::retry::RetryBuffer;
use crate::expect::{ExpectedReply, PendingDescribe, ReplyQueue, Requester, TransactionEnd, UndoAction};
use crate::prepared::{NAMES_MAX, Statement, StatementShape};
use crate::sql::{StatementKind, StatementTraits};

/// The limit on tracked portals with an unexecuted DEALLOCATE. Beyond it, the oldest is forgotten.
const DEALLOCATING_MAX: usize = 16;

/// Why a statement that was just prepared again must not run.
#[derive(Clone, Copy, Debug)]
enum Invalidation {
    ResultType,
    Syntax,
}

impl Invalidation {
    fn error(self) -> Vec<u8> {
        let mut bytes = Vec::new();
        match self {
            // Drivers recognize this error by the routine that raises it, and prepare the statement again.
            Self::ResultType => wire::put::message(&mut bytes, back::ERROR, |to| {
                let message = "Mcached plan must not change result type";
                for field in ["SERROR", "VERROR", "C0A000", message, "RRevalidateCachedQuery", ""] {
                    wire::put::cstr(to, field.as_bytes());
                }
            }),
            Self::Syntax => {
                let message = "client_encoding or standard_conforming_strings has changed since the statement was prepared";
                Diagnostic::error("0A000", message).hint("Prepare the statement again.").put(&mut bytes);
            }
        }
        bytes
    }
}

/// A statement that is created or closed only if its batch succeeds.
#[derive(Debug)]
struct PendingChange {
    batch: u32,
    id: u64,
    /// The client's name for the statement; empty if the proxy made the change.
    name: Box<[u8]>,
}

/// A portal that deallocates the statement `name` when it is executed.
#[derive(Debug)]
struct DeallocatingPortal {
    batch: u32,
    portal: Box<[u8]>,
    name: Box<[u8]>,
}

#[derive(Debug, Default)]
pub struct Statements {
    names: BTreeMap<Box<[u8]>, Arc<Statement>>,
    unnamed: Option<Arc<Statement>>,
    /// The server holds an unnamed statement that is too long to be sent again.
    long_unnamed: bool,
    /// The batch in which the unnamed statement last changed.
    unnamed_changed: Option<u32>,
    pending: VecDeque<PendingChange>,
    /// The traits of the statement that was last bound to the unnamed portal.
    portal: StatementTraits,
    /// A named portal was bound to something that may end the transaction.
    named_ends: bool,
    deallocating: Vec<DeallocatingPortal>,
    /// The proxy is waiting for the Describe reply that verifies a re-prepared statement's result types.
    verifying: bool,
    /// The statement that was just bound must not run.
    invalidation: Option<Invalidation>,
}

impl Statements {
    pub fn is_verifying(&self) -> bool {
        self.verifying
    }

    /// The number of named statements.
    pub fn len(&self) -> usize {
        self.names.len()
    }

    pub fn is_full(&self) -> bool {
        self.names.len() >= NAMES_MAX
    }

    pub fn named(&self, name: &[u8]) -> Option<&Arc<Statement>> {
        self.names.get(name)
    }

    pub fn contains(&self, name: &[u8]) -> bool {
        self.names.contains_key(name)
    }

    /// Looks up a statement; the empty name means the unnamed one.
    pub fn get(&self, name: &[u8]) -> Option<&Arc<Statement>> {
        if name.is_empty() { self.unnamed.as_ref() } else { self.names.get(name) }
    }

    /// Maps `name` to `statement`, or removes the name.
    pub fn set(&mut self, name: Box<[u8]>, statement: Option<Arc<Statement>>) {
        match statement {
            _ if name.is_empty() => self.unnamed = statement,
            Some(statement) => drop(self.names.insert(name, statement)),
            None => drop(self.names.remove(&name)),
        }
    }

    pub fn remove(&mut self, name: &[u8]) -> Option<Arc<Statement>> {
        if name.is_empty() { self.unnamed.take() } else { self.names.remove(name) }
    }

    pub fn clear_named(&mut self) {
        self.names.clear();
    }

    /// Reverts all name changes in the retry buffer, and returns whether they included the unnamed statement.
    pub fn undo_renames(&mut self, retry: &mut RetryBuffer) -> bool {
        let mut unnamed = false;
        while let Some((name, old)) = retry.pop_rename() {
            unnamed |= name.is_empty();
            self.set(name, old);
        }
        unnamed
    }

    pub fn replace_unnamed(&mut self, statement: Option<Arc<Statement>>) -> Option<Arc<Statement>> {
        core::mem::replace(&mut self.unnamed, statement)
    }

    /// Restores the unnamed statement after a failed batch. If a later batch has replaced it, that batch's
    /// undo action is updated instead.
    pub fn restore_unnamed(
        &mut self,
        old: Option<Arc<Statement>>,
        pipeline: &Pipeline,
        pending_replies: &mut ReplyQueue,
    ) {
        if self.unnamed_changed.is_none_or(|batch| batch == pipeline.completed()) {
            self.unnamed = old;
            return;
        }
        // A simple query destroys the unnamed statement anyway, so the search stops there.
        let mut until_query = pending_replies
            .iter_mut()
            .take_while(|e| !matches!(e, ExpectedReply::Query(Requester::Client(_))));
        let later = until_query.find_map(|reply| match reply {
            ExpectedReply::Parse { undo, .. } => undo.iter_mut().find_map(UndoAction::of_unnamed),
            ExpectedReply::LocalReply { undo: Some(undo), .. } => undo.of_unnamed(),
            _ => None,
        });
        if let Some(later) = later {
            *later = old;
        }
    }

    /// Whether `name` refers to the unnamed statement although this client has none. The server might still
    /// hold another client's unnamed statement.
    pub fn lacks_unnamed(&self, name: &[u8], known: bool) -> bool {
        name.is_empty() && !known && !self.long_unnamed
    }

    /// An unnamed statement was sent that is too long to keep.
    pub fn set_long_unnamed(&mut self) {
        self.unnamed = None;
        self.long_unnamed = true;
    }

    pub fn take_long_unnamed(&mut self) -> bool {
        core::mem::take(&mut self.long_unnamed)
    }

    pub fn has_long_unnamed(&self) -> bool {
        self.long_unnamed
    }

    pub fn portal(&self) -> &StatementTraits {
        &self.portal
    }

    pub fn note_unnamed_change(&mut self, pipeline: &Pipeline) {
        self.unnamed_changed = Some(pipeline.number());
    }

    pub fn note_change(&mut self, id: u64, name: &[u8], pipeline: &Pipeline) {
        self.pending.push_back(PendingChange { batch: pipeline.number(), id, name: name.into() });
    }

    /// Forgets the changes of completed batches, and returns whether any change may still be pending.
    pub fn prune_changes(&mut self, pipeline: &Pipeline) -> bool {
        while self.pending.front().is_some_and(|change| pipeline.is_complete(change.batch)) {
            self.pending.pop_front();
        }
        !self.pending.is_empty() || self.unnamed_changed.is_some()
    }

    /// Whether an earlier, unfinished batch creates or closes the statement with this client-side name or
    /// server-side ID.
    pub fn is_pending(&self, name: &[u8], id: u64, pipeline: &Pipeline) -> bool {
        if name.is_empty() {
            let changed = self.unnamed_changed.filter(|batch| *batch != pipeline.number());
            return changed.is_some_and(|batch| !pipeline.is_complete(batch));
        }
        let same = |change: &PendingChange| change.id == id && id != 0 || *change.name == *name;
        self.pending.iter().any(|change| change.batch != pipeline.number() && same(change))
    }

    pub fn bind(&mut self, portal: &[u8], traits: StatementTraits) {
        if portal.is_empty() {
            self.portal = traits;
        } else {
            self.named_ends |= traits.ends;
        }
    }

    /// What executing the unnamed portal, or a named one, does to the transaction.
    pub fn portal_ends(&self, unnamed: bool) -> TransactionEnd {
        match unnamed {
            true => TransactionEnd::of(&self.portal),
            false if self.named_ends => TransactionEnd::Maybe,
            false => TransactionEnd::No,
        }
    }

    /// Whether executing the unnamed portal may remove named statements.
    pub fn portal_deallocates(&self) -> bool {
        matches!(self.portal.verb, StatementKind::Deallocate | StatementKind::Discard)
    }

    /// Records that executing `portal` will deallocate the statement `name`.
    pub fn bind_deallocate(&mut self, portal: &[u8], name: &[u8], pipeline: &Pipeline) {
        if self.deallocating.len() >= DEALLOCATING_MAX {
            self.deallocating.remove(0);
        }
        self.deallocating.push(DeallocatingPortal {
            batch: pipeline.number(),
            portal: portal.into(),
            name: name.into(),
        });
    }

    /// Forgets a pending DEALLOCATE when its portal is bound again.
    pub fn rebind(&mut self, portal: &[u8]) {
        self.deallocating.retain(|entry| *entry.portal != *portal);
    }

    /// The name of the statement that this Execute deallocates, if any.
    pub fn take_deallocated(&mut self, execute: &[u8]) -> Option<Box<[u8]>> {
        if self.deallocating.is_empty() {
            return None;
        }
        let (portal, _) = front::execute_of(execute)?;
        let at = self.deallocating.iter().position(|entry| *entry.portal == *portal)?;
        Some(self.deallocating.remove(at).name)
    }

    /// The transaction has ended, and its portals with it. Those of later batches belong to another transaction.
    pub fn close_portals(&mut self, pipeline: &Pipeline) {
        self.deallocating.retain(|entry| !pipeline.is_complete(entry.batch));
    }

    /// Makes the client's next message wait for the Describe reply of a re-prepared statement.
    pub fn begin_verification(&mut self) {
        self.verifying = true;
    }

    /// Makes the statement being bound fail, because `client_encoding` or `standard_conforming_strings` has
    /// changed since its Parse.
    pub fn invalidate_syntax(&mut self) {
        self.invalidation = Some(Invalidation::Syntax);
    }

    /// The error for the statement that was just bound, if it must not run.
    pub fn take_error(&mut self) -> Option<Vec<u8>> {
        self.invalidation.take().map(Invalidation::error)
    }

    pub fn cancel_verification(&mut self) {
        (self.verifying, self.invalidation) = (false, None);
    }

    /// Records the parameter and result types of a new statement. For a re-prepared statement, checks that
    /// the result types are unchanged.
    pub fn described(&mut self, describing: &PendingDescribe, shape: StatementShape) {
        let statement = &describing.statement;
        if let Some(before) = &statement.shape {
            self.verifying = false;
            self.invalidation = (before.columns != shape.columns).then_some(Invalidation::ResultType);
        } else if let Some(named) =
            self.names.get_mut(&describing.name).filter(|named| Arc::ptr_eq(named, statement))
        {
            *named = Arc::new(Statement { shape: Some(shape), ..Statement::clone(statement) });
        }
    }

    /// Clears pending statement changes and portals. Called after the server connection is lost.
    pub fn reset(&mut self) {
        self.cancel_verification();
        self.pending.clear();
        self.unnamed_changed = None;
        self.deallocating.clear();
    }
}
