//! What a statement that is about to run may leave in its session, as far as its text tells.

use super::front::Turn;
use super::{Mode, Session};
use crate::pin::Pin;
use crate::settings::SETTINGS_MAX;
use crate::sql::{self, Traits, Verb};

/// Client encodings in which a backslash can be the second byte of a character.
const AMBIGUOUS_ENCODINGS: [&str; 7] = ["SJIS", "SHIFT_JIS_2004", "BIG5", "GBK", "UHC", "GB18030", "JOHAB"];

/// The one way to change a custom setting that no command tag reveals.
const SET_CONFIG: &[u8] = b"set_config";

/// What is noted of the current transaction; forgotten once nothing is open or owed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Effects {
    /// A statement was sent that sets something if it succeeds.
    pub sets: bool,
    /// A setting that decides how constants are read may differ from the tracked one.
    pub changes_input: bool,
    /// Whether the last statement that named the role set it, as opposed to resetting it.
    pub sets_role: Option<bool>,
    /// A statement was sent that may run code.
    pub opaque: bool,
    /// A text was sent that was not read completely or reliably.
    pub unread: bool,
}

impl Session {
    /// Returns the administrative statement that was sent since the last call, if there was one.
    #[inline]
    pub fn take_administration(&mut self) -> Option<sql::Administration> {
        self.administration.take()
    }

    /// Notes a statement that is about to run.
    #[inline]
    pub(super) fn marks(&mut self, text: &[u8], traits: &Traits, turn: &mut Turn<'_>) {
        // The first of many words says nothing of the others.
        self.wrote |=
            traits.many || matches!(traits.verb, Verb::Write | Verb::With | Verb::Copy | Verb::Other);
        self.barrier |= matches!(traits.verb, Verb::Deallocate | Verb::Discard) || traits.many;
        if *traits == (Traits { verb: Verb::Select, ..Traits::default() }) {
            return;
        }
        if traits.verb == Verb::Other {
            self.administration = self.administration.or(sql::administration(text));
        }
        if traits.backslash && self.may_misread_strings() {
            self.marks_unread(text, turn);
        }
        if traits.sets || traits.sets_local || traits.verb == Verb::Discard {
            self.notes_settings(text, traits);
        }
        self.marks_state(traits, turn);
    }

    /// Notes a statement of which only `beginning` is known. The rest goes through `scan_unread`.
    #[cold]
    pub(super) fn marks_unread(&mut self, beginning: &[u8], turn: &mut Turn<'_>) {
        (self.effects.unread, self.wrote, self.barrier) = (true, true, true);
        self.matched = 0;
        self.scan_unread(beginning);
        self.marks_state(&Traits::default().unread(), turn);
    }

    /// Looks for `set_config` in the next part of a text that is too long to be read.
    #[cold]
    pub(super) fn scan_unread(&mut self, part: &[u8]) {
        for byte in part.iter().map(u8::to_ascii_lowercase) {
            let continues = SET_CONFIG.get(usize::from(self.matched)) == Some(&byte);
            self.matched = if continues { self.matched + 1 } else { u8::from(byte == SET_CONFIG[0]) };
            if usize::from(self.matched) == SET_CONFIG.len() {
                self.pins.add(Pin::Settings);
            }
        }
    }

    fn marks_state(&mut self, traits: &Traits, turn: &mut Turn<'_>) {
        self.effects.changes_input |= traits.block;
        let pins = [
            (traits.temporary, Pin::Temporary),
            (traits.holds, Pin::HeldCursor),
            (traits.locks, Pin::AdvisoryLock),
        ];
        for (_, pin) in pins.into_iter().filter(|(there, _)| *there) {
            self.pins.add(pin);
        }
        // An attempt to lock may have failed.
        if traits.locks || traits.unlocks {
            self.doubt_pin(Pin::AdvisoryLock);
        }
        if traits.block {
            self.inspection.check_all();
        }
        self.inspection.probe |= traits.calls && self.rules.mode != Mode::Session;
        if traits.opaque {
            self.runs_code(traits.reads_sequence, turn);
        }
    }

    /// Whether the server may end a string elsewhere than the proxy does.
    fn may_misread_strings(&self) -> bool {
        let reported = |name: &str| self.told.get(name).map_or("", |value| value.as_str());
        reported("standard_conforming_strings") == "off"
            || AMBIGUOUS_ENCODINGS.contains(&reported("client_encoding"))
    }

    #[cold]
    fn notes_settings(&mut self, text: &[u8], traits: &Traits) {
        self.notes_assignments(text, traits);
        self.effects.changes_input |= sql::may_change_input(text);
        if !traits.sets {
            return;
        }
        self.effects.sets = true;
        // RESET goes back to the startup message's values, which are set again before anything else runs.
        self.barrier |= !self.startup.is_empty();
        let mut followed = sql::can_follow(text);
        for name in sql::own_settings(text) {
            let fits = name.is_ascii() && (self.own.len() < SETTINGS_MAX || self.own.contains(&name));
            followed &= fits;
            self.own.extend(fits.then_some(name));
        }
        if !followed {
            self.pins.add(Pin::Settings);
        }
    }
}
