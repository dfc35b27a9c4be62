//! One session's use of its pool's function catalog, and the verification of that catalog.

use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::rc::Rc;
use alloc::string::String;
use alloc::vec::Vec;
use core::cell::RefCell;
use core::mem::take;

use crate::functions::{CatalogCheck, CheckProgress, FunctionCache, FunctionCatalog};
use crate::pin::Pins;
use crate::sql::{self, Reference, SideEffects, SourceSummary, StatementKind, StatementTraits};

/// A transaction that refers to more database objects than this is assumed to have run every function.
const REFERENCES_MAX: usize = 2_048;
/// Commands that name functions without calling them, unless they contain a query.
const DEFINING: [&str; 6] = ["alter", "comment", "create", "drop", "grant", "revoke"];
const RUNNING: [&str; 6] = ["call", "delete", "insert", "select", "update", "with"];
/// The suffixes of the CREATE and ALTER command tags that change the function catalog.
const DEFINED: [&str; 10] =
    ["CAST", "DOMAIN", "EXTENSION", "FUNCTION", "OPERATOR", "POLICY", "PROCEDURE", "RULE", "TRIGGER", "VIEW"];

#[derive(Debug, Default)]
pub struct FunctionTracker {
    /// Without a cache, every function is unknown.
    cache: Option<Rc<RefCell<FunctionCache>>>,
    verification: Option<Box<Verification>>,
    /// A statement has changed the function catalog since the last call to `take_defined`.
    has_defined: bool,
    /// The session has changed a definition, and has not verified the catalog since.
    has_own_changes: bool,
}

/// A check, after the current transaction, that the cached function catalog was up to date.
#[derive(Debug, Default)]
struct Verification {
    references: BTreeSet<Reference>,
    /// The number of the reading from which the transaction's side effects were computed. `expirations` was recorded at
    /// the same time.
    assumed: u64,
    expirations: u64,
    check: CatalogCheck,
}

impl FunctionTracker {
    pub fn new(cache: Rc<RefCell<FunctionCache>>) -> Self {
        Self { cache: Some(cache), ..Self::default() }
    }

    /// The effects of the functions that a statement may run. Schedules a verification if the catalog may be stale.
    #[inline]
    pub fn effects_of(&mut self, text: &[u8], traits: &StatementTraits) -> Option<SideEffects> {
        let Some(cache) = &self.cache else {
            return traits.calls.then(|| unknown_code(false));
        };
        if !traits.may_run_code && !traits.is_multi_statement && traits.verb != StatementKind::Select {
            return None;
        }
        let mut cache = cache.borrow_mut();
        let uses_objects = || traits.may_run_code || sql::has_word(text, &["from", "table"]);
        let mut is_stale = self.verification.is_some()
            || self.has_own_changes && !cache.is_paused() && uses_objects()
            || cache.claim_verification(!traits.may_run_code, uses_objects);
        let is_affected = if traits.may_run_code {
            cache.reading.catalog.all.is_specific()
        } else {
            cache.reading.catalog.affects_reads
        };
        if !is_stale && !is_affected && !traits.calls {
            return None;
        }
        let is_utility =
            traits.is_multi_statement || matches!(traits.verb, StatementKind::Other | StatementKind::Copy);
        let defines = is_utility && sql::has_command(text, &DEFINING);
        if defines && !traits.is_multi_statement && !sql::has_word(text, &["select"]) {
            return Some(unknown_code(false).union(cache.reading.catalog.implicit_effects(true)));
        }
        let SourceSummary { mut effects, references, .. } = SourceSummary::of_statement(text, traits.block);
        if is_utility && sql::has_command(text, &["execute"]) {
            effects = effects.union(any_function(&cache.reading.catalog));
        }
        effects = effects
            .union(cache.reading.catalog.effects_of(&references))
            .union(cache.reading.catalog.implicit_effects(defines));
        if traits.calls && (is_utility || cache.reading.number == 0 || cache.failure.is_some()) {
            effects = effects.union(unknown_code(cache.failure == Some(true)));
        }
        if defines
            && !traits.block
            && sql::has_word(text, &["function", "policy", "procedure", "rule", "view"])
        {
            effects.pins = Pins::default();
            // A later statement of the same text may call the new function.
            if !sql::has_command(text, &RUNNING) {
                return Some(effects);
            }
            is_stale = true;
        }
        if !traits.calls {
            // A trigger usually releases its locks, so pin the client to its server only if a later check
            // finds leftover session state. Until then, the session can survive a failover.
            effects.checks.iter().for_each(|pin| effects.pins.remove(pin));
        }
        let is_new = traits.calls && cache.has_new_call(&references);
        effects.reads_sequence |= is_new;
        if is_stale || is_new {
            let (assumed, expirations) = (cache.reading.number, cache.expirations);
            let new = || Box::new(Verification { assumed, expirations, ..Verification::default() });
            let recorded = &mut self.verification.get_or_insert_with(new).references;
            for reference in references {
                recorded.extend((recorded.len() < REFERENCES_MAX).then_some(reference));
            }
        }
        Some(effects)
    }

    /// The effects of a request whose text is not known.
    pub fn effects_of_unread(&self) -> SideEffects {
        self.cache.as_ref().map(|cache| any_function(&cache.borrow().reading.catalog)).unwrap_or_default()
    }

    pub fn custom_settings(&self, effects: SideEffects) -> Vec<String> {
        let names = |cache: &RefCell<FunctionCache>| {
            cache.borrow().reading.catalog.custom_settings(effects).cloned().collect()
        };
        self.cache.as_deref().map(names).unwrap_or_default()
    }

    /// Notes the command tag of a completed CREATE or ALTER.
    pub fn note_definition(&mut self, tag: &[u8]) {
        if let Some(cache) =
            self.cache.as_ref().filter(|_| DEFINED.iter().any(|end| tag.ends_with(end.as_bytes())))
        {
            cache.borrow_mut().expire();
            self.has_defined = true;
            self.has_own_changes = true;
        }
    }

    pub fn take_defined(&mut self) -> bool {
        take(&mut self.has_defined)
    }

    pub fn is_due(&self) -> bool {
        self.verification.is_some()
    }

    /// The next query of the verification, if one is due.
    pub fn next_query(&self) -> Option<Vec<u8>> {
        Some(self.verification.as_ref()?.check.query().into_bytes())
    }

    pub fn add_row(&mut self, body: &[u8]) {
        if let Some(verification) = &mut self.verification {
            verification.check.add_row(body);
        }
    }

    pub fn fail_query(&mut self, sqlstate: &[u8]) {
        if let Some(verification) = &mut self.verification {
            verification.check.fail_query(sqlstate);
        }
    }

    /// Completes a query that checks the cached function catalog. If the cache was stale, returns the
    /// transaction's recomputed side effects.
    pub fn end_query(&mut self) -> Option<SideEffects> {
        let (mut verification, mut cache) = (self.verification.take()?, self.cache.as_ref()?.borrow_mut());
        match verification.check.end_query(&mut cache) {
            CheckProgress::Failed { is_transient } => return Some(unknown_code(is_transient)),
            CheckProgress::NextQuery => {
                self.verification = Some(verification);
                return None;
            }
            CheckProgress::Done => self.has_own_changes = false,
        }
        let Verification { references, assumed, expirations, .. } = *verification;
        cache.confirm(expirations, &references);
        let omitted = (references.len() == REFERENCES_MAX).then(|| any_function(&cache.reading.catalog));
        (assumed != cache.reading.number).then(|| {
            cache
                .reading
                .catalog
                .effects_of(&references)
                .union(omitted.unwrap_or_else(|| cache.reading.catalog.implicit_effects(false)))
        })
    }

    /// Forgets the transaction after its server was lost.
    pub fn reset(&mut self) {
        self.verification = None;
    }
}

/// The side effects to assume when the proxy cannot tell which functions ran. Effects that a query cannot
/// check for are left out, because they would pin most clients for a function that they never called.
fn any_function(catalog: &FunctionCatalog) -> SideEffects {
    SideEffects { pins: Pins::default(), ..catalog.all }
}

/// The side effects assumed for code whose source was not analyzed. `thorough` adds the expensive checks.
fn unknown_code(thorough: bool) -> SideEffects {
    if thorough {
        SideEffects::of_any_command()
    } else {
        SideEffects { unknown: true, ..SideEffects::default() }
    }
}
