//! Carries a client's settings from server to server.
//!
//! After a transaction that may have set something, the server is asked what is set. A server that the client
//! gets later is given exactly those settings before the client's request is sent.

use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use wire::back::{self, Transaction};

use super::back::Heard;
use super::wrap::Snapshot;
use super::{Mode, Session};
use crate::backend::Backend;
use crate::expect::Asker;
use crate::pin::Pin;
use crate::plan::Out;
use crate::prepared;
use crate::read_after::{self, READ_AFTER};
use crate::settings::{self, NO_ROLE, ROLE, SETTINGS_MAX, Settings};
use crate::sql::{self, Traits};

/// Servers that are replaced one after the other because they can't be set up.
const UNFIT_MAX: u8 = 50;

/// Whether an error says that a server can't be set up as others can: once a session has had a temporary table its
/// `temp_buffers` stay as they are (`check_temp_buffers`).
#[must_use]
pub fn is_spent(code: &str, message: &str) -> bool {
    code == "22023" && message.contains("temp_buffers")
}

/// The hash of the settings that decide how the constants of a statement are read.
pub(super) fn context_of(settings: &Settings) -> u64 {
    let relevant = settings.iter().filter(|(name, _)| sql::is_input_setting(name));
    prepared::hash(relevant.flat_map(|(name, value)| [name.as_bytes(), value.as_bytes()]))
}

/// The name under which the server reports a change of a setting.
pub(super) fn reported_as(name: &str) -> &str {
    if name == ROLE { "is_superuser" } else { name }
}

impl Session {
    /// Sends a query that sets the server up; nothing of the client's goes out before the answer.
    pub(super) fn apply(&mut self, query: &[u8], backend: &mut Backend, out: &mut Out) {
        self.send_own(Asker::Apply, query, backend, out);
        self.applying = true;
        // Until the answer has come nobody else may believe anything of it.
        backend.clean = false;
    }

    pub(super) fn applied(&mut self, backend: &mut Backend, out: &mut Out) -> Result<(), Heard> {
        self.applying = false;
        if !self.unapplied.is_empty() {
            // As PostgreSQL does with a startup message whose settings it can't take.
            let why = core::mem::take(&mut self.unapplied);
            let field = |key| {
                String::from_utf8_lossy(
                    back::field(&why[wire::frame::HEADER_BYTES..], key).unwrap_or_default(),
                )
            };
            let (code, text) = (field(b'C'), field(b'M'));
            let needs_role = code == "42501" && self.settings.contains_key(ROLE) && self.unfit == 0;
            self.role_first ^= needs_role;
            // A cancel or a timeout says nothing about the settings.
            if (is_spent(&code, &text) || code == "57014" || needs_role) && self.may_replace() {
                self.unfit += 1;
                return Err(Heard::Unfit);
            }
            out.to_client.make(|to| back::Words::fatal(&code, &text).put(to));
            return Err(Heard::End);
        }
        self.unfit = 0;
        backend.settings = self.settings.clone();
        backend.clean = true;
        self.tell_reported(backend, out);
        Ok(())
    }

    /// Whether its server can be replaced by another: there is nothing of the client's in it.
    fn may_replace(&self) -> bool {
        let untouched = self.rules.mode != Mode::Session || self.counts.requests == 0;
        untouched && self.pins.is_empty() && self.unfit < UNFIT_MAX
    }

    /// Notes whether a text sets the role, and which startup values it resets. The server's own defaults are not
    /// those of this client.
    pub(super) fn notes_assignments(&mut self, text: &[u8], traits: &Traits) {
        // Part of a text that ends the transaction may be rolled back. `asked` corrects it afterwards.
        let restores = !self.startup.is_empty() && !traits.ends;
        for assignment in sql::assignments(text) {
            let restored = assignment.resets && restores && self.startup.contains_key(ROLE);
            if assignment.name == ROLE && !assignment.local && !restored {
                self.effects.sets_role = Some(!assignment.resets);
            }
            if !restores {
                continue;
            }
            let is_meant = |name: &String| {
                name.eq_ignore_ascii_case(&assignment.name) || assignment.name == "all" && name != ROLE
            };
            self.restores
                .retain(|(name, local)| !is_meant(name) || assignment.local && !local && assignment.resets);
            let reset = self.startup.keys().filter(|name| assignment.resets && is_meant(name));
            self.restores.extend(reset.map(|name| (name.clone(), assignment.local)));
        }
        self.barrier |= !self.restores.is_empty();
    }

    /// Sets the startup values that the request which is now over has reset, unless it `failed`.
    pub(super) fn restore(&mut self, failed: bool, backend: &mut Backend, out: &mut Out) {
        if self.restores.is_empty() || !self.owed.is_empty() || self.batch.open {
            return;
        }
        let mut query = Vec::new();
        for (name, local) in core::mem::take(&mut self.restores) {
            let lasts = !failed && (!local || self.transaction == Transaction::Open);
            let Some(value) = self.startup.get(&name).filter(|_| lasts) else { continue };
            let may_query = self.transaction == Transaction::Idle || self.snapshot == Snapshot::Taken;
            settings::set(&mut query, (&name, value), local, may_query);
            // The client must hear of it before ReadyForQuery, which comes before the answer to this query.
            let name = reported_as(&name);
            if let Some(value) = self.welcome.get(name).filter(|value| self.told.get(name) != Some(value)) {
                out.to_client.make(|to| back::parameter_status(to, name.as_bytes(), value.as_bytes()));
                Arc::make_mut(&mut self.told).insert(name.into(), value.clone());
            }
        }
        if !query.is_empty() {
            self.send_own(Asker::Restore, &query, backend, out);
        } else if !(self.due && self.is_idle()) {
            // Otherwise `asked` reports, after it has restored what was reset and committed before the error.
            self.tell_reported(backend, out);
        }
    }

    /// Asks what the client has set, once its transaction is over.
    pub(super) fn ask_settings(&mut self, backend: &mut Backend, out: &mut Out) {
        if !self.is_idle() {
            return;
        }
        let effects = core::mem::take(&mut self.effects);
        if !self.due {
            return;
        }
        self.answer.clear();
        let theirs = backend.base.iter().flat_map(|base| base.keys());
        // A statement that could not be tracked may have changed a startup value, which must not look as if reset.
        let theirs = theirs.chain(self.startup.keys().filter(|_| self.pins.has(Pin::Settings)));
        let theirs = theirs.filter(|name| name.contains('.') && !self.own.contains(*name));
        // The server shows SET ROLE NONE and RESET ROLE alike, but only the latter returns to an inherited role.
        let inherits =
            self.startup.contains_key(ROLE) || backend.base.iter().any(|base| base.contains_key(ROLE));
        let chose_none =
            effects.sets_role.unwrap_or_else(|| self.settings.get(ROLE).is_some_and(|role| role == NO_ROLE));
        let lists_no_role = backend.default_role.is_some() || inherits && chose_none;
        let question = settings::question(self.own.iter().chain(theirs), lists_no_role);
        self.send_own(Asker::Ask, &question, backend, out);
    }

    /// One row of the answer; `None` if it is too long.
    pub(super) fn setting_row(&mut self, body: Option<&[u8]>) {
        let mut values = body.into_iter().flat_map(back::values).flatten();
        let name = values.next().and_then(|name| core::str::from_utf8(name).ok());
        match (name, values.next().map(settings::decode)) {
            (Some(name), Some(Some(value))) if self.answer.len() < SETTINGS_MAX => {
                drop(self.answer.insert(name.into(), value))
            }
            // It only looked like the name of a custom setting.
            (Some(name), None) => drop(self.own.remove(name)),
            // In another encoding, too long, too many.
            _ => self.answer_is_partial = true,
        }
    }

    /// What is not in the answer was RESET, to what the client's startup message says.
    pub(super) fn asked(&mut self, backend: &mut Backend, out: &mut Out) {
        self.due = false;
        // What a partial answer lacks was not reset. The server is left as it is, and the client keeps it.
        if core::mem::take(&mut self.answer_is_partial) || !backend.clean {
            self.pins.add(Pin::Settings);
            return;
        }
        let mut answer = core::mem::take(&mut self.answer);
        let reset = backend.base.as_ref().map(|base| settings::without_base(&mut answer, base));
        let reset = reset.unwrap_or_default();
        let answer = Arc::new(answer);
        backend.settings = answer.clone();
        // Not as it was before, whatever it is: set right below.
        Arc::make_mut(&mut backend.settings).extend(reset.iter().map(|name| (name.clone(), String::new())));
        let (answer, wrong) = self.without_wrong(answer);
        let lacks = wrong || !reset.is_empty() || self.startup.keys().any(|name| !answer.contains_key(name));
        self.settings = match lacks {
            false => answer,
            true => {
                let mut all = (*self.startup).clone();
                all.extend(answer.iter().map(|(name, value)| (name.clone(), value.clone())));
                Arc::new(all)
            }
        };
        self.context = context_of(&self.settings);
        match settings::change(&backend.settings, &self.settings, backend.base.as_deref()) {
            Some(change) => self.apply(&change, backend, out),
            None => self.tell_reported(backend, out),
        }
    }

    /// What a function or one text of several statements has set wrongly is what it was before, and the next
    /// statement is told so. Whether there was something of the kind.
    fn without_wrong(&mut self, answer: Arc<Settings>) -> (Arc<Settings>, bool) {
        let Some(value) = answer.get(READ_AFTER).filter(|value| !read_after::is_valid(value)) else {
            return (answer, false);
        };
        self.refusal = read_after::invalid(value);
        let mut right = (*answer).clone();
        right.remove(READ_AFTER);
        right.extend(self.settings.get(READ_AFTER).map(|before| (READ_AFTER.into(), before.clone())));
        (Arc::new(right), true)
    }
}
