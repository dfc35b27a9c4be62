//! What a statement that is about to run may leave in its session, as far as its text tells.

use super::message::Context;
use super::{PoolingMode, Session};
use crate::pin::Pin;
use crate::sql::{self, StatementKind, StatementTraits};

impl Session {
    /// Returns the administrative statement that was sent since the last call, if there was one.
    #[inline]
    pub fn take_administration(&mut self) -> Option<sql::AdminStatement> {
        self.administration.take()
    }

    /// Notes a statement that is about to run.
    #[inline]
    pub(super) fn note_statement(&mut self, text: &[u8], traits: &StatementTraits, cx: &mut Context<'_>) {
        // The first of many words says nothing of the others.
        let writes = matches!(
            traits.verb,
            StatementKind::Write | StatementKind::With | StatementKind::Copy | StatementKind::Other
        );
        self.commit.note_statement(traits.many || writes);
        self.pipeline.raise_barrier_if(
            matches!(traits.verb, StatementKind::Deallocate | StatementKind::Discard) || traits.many,
        );
        if *traits == (StatementTraits { verb: StatementKind::Select, ..StatementTraits::default() }) {
            return;
        }
        if traits.verb == StatementKind::Other {
            self.administration = self.administration.or(sql::administration(text));
        }
        if traits.backslash && self.reported.may_misread_strings() {
            self.note_unread(text, cx);
        }
        if traits.sets || traits.sets_local || traits.verb == StatementKind::Discard {
            self.note_settings(text, traits);
        }
        self.note_session_state(traits, cx);
    }

    /// Notes a statement of which only `beginning` is known. The rest goes through the `Scanner`.
    #[cold]
    pub(super) fn note_unread(&mut self, beginning: &[u8], cx: &mut Context<'_>) {
        self.effects.note_unread();
        self.commit.note_statement(true);
        self.pipeline.raise_barrier_if(true);
        self.scanner.start(beginning, &mut self.pins);
        self.note_session_state(&StatementTraits::default().unread(), cx);
    }

    fn note_session_state(&mut self, traits: &StatementTraits, cx: &mut Context<'_>) {
        self.effects.note_traits(traits);
        self.inspection.note_statement(traits, self.options.mode != PoolingMode::Session, &mut self.pins);
        if traits.opaque {
            self.runs_code(traits.reads_sequence, cx);
        }
    }

    #[cold]
    fn note_settings(&mut self, text: &[u8], traits: &StatementTraits) {
        self.settings.note_assignments(text, traits, &mut self.effects);
        self.pipeline.raise_barrier_if(self.settings.has_restores());
        self.effects.note_assignment(text, traits);
        if !traits.sets {
            return;
        }
        // RESET goes back to the startup message's values, which are set again before anything else runs.
        self.pipeline.raise_barrier_if(self.settings.has_startup_values());
        if !self.settings.track(text) {
            self.pins.add(Pin::Settings);
        }
    }
}
