//! What a statement that is about to run may leave in its session, as far as its text tells.

use super::message::Context;
use super::{Mode, Session};
use crate::pin::Pin;
use crate::sql::{self, Traits, Verb};

impl Session {
    /// Returns the administrative statement that was sent since the last call, if there was one.
    #[inline]
    pub fn take_administration(&mut self) -> Option<sql::Administration> {
        self.administration.take()
    }

    /// Notes a statement that is about to run.
    #[inline]
    pub(super) fn note_statement(&mut self, text: &[u8], traits: &Traits, cx: &mut Context<'_>) {
        // The first of many words says nothing of the others.
        let writes = matches!(traits.verb, Verb::Write | Verb::With | Verb::Copy | Verb::Other);
        self.commit.note_statement(traits.many || writes);
        self.pipeline
            .raise_barrier_if(matches!(traits.verb, Verb::Deallocate | Verb::Discard) || traits.many);
        if *traits == (Traits { verb: Verb::Select, ..Traits::default() }) {
            return;
        }
        if traits.verb == Verb::Other {
            self.administration = self.administration.or(sql::administration(text));
        }
        if traits.backslash && self.reported.may_misread_strings() {
            self.note_unread(text, cx);
        }
        if traits.sets || traits.sets_local || traits.verb == Verb::Discard {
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
        self.note_session_state(&Traits::default().unread(), cx);
    }

    fn note_session_state(&mut self, traits: &Traits, cx: &mut Context<'_>) {
        self.effects.note_traits(traits);
        self.inspection.note_statement(traits, self.rules.mode != Mode::Session, &mut self.pins);
        if traits.opaque {
            self.runs_code(traits.reads_sequence, cx);
        }
    }

    #[cold]
    fn note_settings(&mut self, text: &[u8], traits: &Traits) {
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
