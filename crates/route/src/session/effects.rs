//! Predicts the session state that a statement might create, from its text and the function catalog.

use alloc::rc::Rc;
use core::cell::RefCell;

use wire::back::TransactionStatus;

use super::message::Context;
use super::refusals::pins_on_completion;
use super::state::FunctionTracker;
use super::{PoolingMode, Session};
use crate::functions::FunctionCache;
use crate::pin::Pin;
use crate::settings::SEED;
use crate::sql::{self, Parameters, SideEffects, StatementKind, StatementTraits};

impl Session {
    /// Returns the administrative statement that was sent since the last call, if there was one.
    #[inline]
    pub fn take_administration(&mut self) -> Option<sql::AdminStatement> {
        self.administration.take()
    }

    /// Whether other sessions may be about to import a snapshot of the current transaction.
    #[inline]
    #[must_use]
    pub fn exports_snapshot(&self) -> bool {
        self.effects.exports_snapshot() && !self.is_idle()
    }

    /// Tracks the state that functions create, with the help of this cache.
    pub fn track_functions(&mut self, cache: Rc<RefCell<FunctionCache>>) {
        self.functions = FunctionTracker::new(cache);
    }

    /// Whether a transaction that changed the function catalog has ended since the last call.
    #[inline]
    pub fn take_catalog_change(&mut self) -> bool {
        self.transaction == TransactionStatus::Idle && self.functions.take_defined()
    }

    /// Records how a statement that is about to run may affect the session and its transaction.
    #[inline]
    pub(super) fn note_statement(
        &mut self,
        text: &[u8],
        traits: &StatementTraits,
        parameters: Parameters<'_>,
        cx: &mut Context<'_>,
    ) {
        // `verb` describes only the first statement, so a text with several statements may write.
        let writes = matches!(
            traits.verb,
            StatementKind::Write | StatementKind::With | StatementKind::Copy | StatementKind::Other
        );
        self.commit.note_statement(traits.is_multi_statement || writes);
        self.pipeline.raise_barrier_if(
            matches!(traits.verb, StatementKind::Deallocate | StatementKind::Discard)
                || traits.is_multi_statement,
        );
        if let Some(effects) = self.functions.effects_of(text, traits) {
            self.note_functions(effects, traits.calls);
            if effects.is_specific() || effects.reads_sequence && traits.calls {
                self.runs_code(traits.reads_sequence || effects.reads_sequence && traits.calls, cx);
            }
        }
        // If a read-only client might be turning read-only mode off, hold its next request until the proxy
        // has turned the mode back on.
        self.pipeline.raise_barrier_if(self.settings.is_read_only() && self.effects.sets());
        if *traits == (StatementTraits { verb: StatementKind::Select, ..StatementTraits::default() }) {
            return;
        }
        if traits.reads_sequence {
            self.sequences.note_read();
        }
        self.expects_pin |= pins_on_completion(text, traits);
        if traits.verb == StatementKind::Other {
            self.administration = self.administration.or(sql::administration(text));
        }
        if traits.backslash && self.reported.may_misread_strings() {
            self.note_unread(text, cx);
        }
        if traits.sets || traits.sets_local || traits.verb == StatementKind::Discard {
            self.note_settings(text, traits, parameters);
        }
        self.note_session_state(traits, cx);
    }

    /// Records the possible effects of a statement of which only `beginning` has been read. The `Scanner`
    /// examines the rest of its text.
    #[cold]
    pub(super) fn note_unread(&mut self, beginning: &[u8], cx: &mut Context<'_>) {
        self.effects.note_unread();
        self.commit.note_statement(true);
        self.pipeline.raise_barrier_if(true);
        self.note_functions(SideEffects { unknown: true, ..self.functions.effects_of_unread() }, true);
        self.scanner.start(beginning, &mut self.pins);
        self.note_session_state(&StatementTraits::default().unread(), cx);
    }

    /// Schedules the session state checks for these side effects, and returns whether the settings must be
    /// read again.
    ///
    /// `calls` is true if the statement calls a function by name. Code with unknown effects triggers a probe
    /// only in that case, because otherwise most writes would need one.
    fn note_functions(&mut self, effects: SideEffects, calls: bool) -> bool {
        self.pins = self.pins.union(effects.pins);
        let probes = effects.unknown && calls && self.options.mode != PoolingMode::Session;
        self.inspection.request(effects.checks, probes);
        // Assume that dynamic SQL changes the tracked custom settings. Otherwise their old values would be
        // restored on the next server connection.
        let sets = effects.sets || probes && effects.dynamic && self.settings.has_custom();
        if sets {
            self.effects.note_setting_function();
            if !self.settings.track_names(self.functions.custom_settings(effects)) {
                self.pins.add(Pin::Settings);
            }
        }
        sets
    }

    /// Ends a query of the function catalog. If the catalog was stale, the last transaction's effects are
    /// computed again.
    pub(super) fn functions_verified(&mut self) {
        if self.functions.end_query().is_some_and(|effects| self.note_functions(effects, true)) {
            self.settings.invalidate();
        }
    }

    fn note_session_state(&mut self, traits: &StatementTraits, cx: &mut Context<'_>) {
        self.effects.note_traits(traits);
        self.inspection.note_statement(traits, &mut self.pins);
        if traits.may_run_code {
            self.runs_code(traits.reads_sequence, cx);
        }
    }

    #[cold]
    fn note_settings(&mut self, text: &[u8], traits: &StatementTraits, parameters: Parameters<'_>) {
        self.settings.note_assignments(text, traits, &mut self.effects);
        self.pipeline.raise_barrier_if(self.settings.has_restores());
        self.effects.note_assignment(text, traits);
        if sql::changes_any(text, |name| name.eq_ignore_ascii_case(SEED)) {
            self.pins.add(Pin::FunctionState);
        }
        if !traits.sets {
            return;
        }
        // After a RESET, the proxy must reapply the client's startup settings before the next request runs.
        self.pipeline.raise_barrier_if(self.settings.has_startup_values());
        if !self.settings.track(text, parameters) {
            self.pins.add(Pin::Settings);
        }
    }
}
