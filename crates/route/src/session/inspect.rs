//! Asks the server what a client has left in its session, where the text of a statement cannot tell.
//!
//! Both queries run between two transactions, and the client's next request waits for their answer.
//!
//! - The *probe* follows a transaction that called a function or ran a utility statement. It is cheap, and shows
//!   whether the role or `search_path` has changed or a temporary schema exists.
//! - The *pin check* follows whatever may have ended the reason for a pin, or made one unseen.

use alloc::string::String;
use alloc::vec::Vec;

use wire::back;

use super::Session;
use crate::backend::Backend;
use crate::expect::{Asker, Expect};
use crate::pin::{Pin, Pins};
use crate::plan::Out;
use crate::settings::{NO_ROLE, OWN_TRANSACTION, ROLE};

const PROBE: &str = "SELECT pg_catalog.current_setting('role'), pg_catalog.current_setting('search_path'), \
    pg_catalog.pg_my_temp_schema() <> 0";
/// Added to the probe once for each connection.
const DEFAULT_SEARCH_PATH: &str =
    ", (SELECT reset_val FROM pg_catalog.pg_settings WHERE name = 'search_path')";

/// For each pin that the server can confirm, the rows that are its reason. Every object in a schema depends on
/// that schema; without a temporary schema its OID is 0, on which nothing depends.
const REASONS: [(Pin, &str); 6] = [
    (Pin::Listen, "pg_catalog.pg_listening_channels()"),
    (
        Pin::Temporary,
        "pg_catalog.pg_depend WHERE refclassid = 'pg_catalog.pg_namespace'::pg_catalog.regclass \
         AND refobjid = pg_catalog.pg_my_temp_schema()",
    ),
    (Pin::HeldCursor, "pg_catalog.pg_cursors WHERE is_holdable"),
    (
        Pin::AdvisoryLock,
        "pg_catalog.pg_locks WHERE locktype = 'advisory' AND pid = pg_catalog.pg_backend_pid()",
    ),
    (Pin::SqlPrepared, "pg_catalog.pg_prepared_statements WHERE from_sql"),
    (
        Pin::LongStatement,
        "pg_catalog.pg_prepared_statements WHERE NOT from_sql AND name !~ '^tanist_[0-9]+$'",
    ),
];

/// What is to be asked.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Inspection {
    /// The probe is due.
    pub probe: bool,
    /// The pins to check, whether the client has them or not.
    pub pins: Pins,
    /// The query that is under way has returned its row.
    answered: bool,
}

impl Inspection {
    pub fn is_due(self) -> bool {
        self.probe || !self.pins.is_empty()
    }

    /// Anything may have been left in the session.
    pub fn check_all(&mut self) {
        REASONS.iter().for_each(|(pin, _)| self.pins.add(*pin));
    }
}

impl Session {
    /// Whether the server is being asked about the session. The client should not be read meanwhile, so that the
    /// server goes back to its pool before the next request, or the end of the connection, is seen.
    #[must_use]
    pub fn is_inspecting(&self) -> bool {
        matches!(
            self.owed.front(),
            Some(Expect::Query(Asker::Ask | Asker::Probe | Asker::Pins | Asker::Restore))
        )
    }

    /// The reason for a pin may have ended.
    pub(super) fn doubt_pin(&mut self, pin: Pin) {
        if self.pins.has(pin) {
            self.inspection.pins.add(pin);
        }
    }

    /// An error or a rollback undoes, or prevents, whatever a statement was pinned for.
    pub(super) fn doubt_pins(&mut self) {
        if !self.pins.is_empty() {
            REASONS.iter().for_each(|(pin, _)| self.doubt_pin(*pin));
        }
    }

    /// Notes a statement that may have ended a reason, by its tag.
    pub(super) fn doubt_pins_after(&mut self, tag: &[u8]) {
        match tag {
            b"ROLLBACK" | b"DISCARD ALL" | b"DEALLOCATE" | b"DEALLOCATE ALL" | b"CALL" => self.doubt_pins(),
            b"UNLISTEN" => self.doubt_pin(Pin::Listen),
            b"CLOSE CURSOR" | b"CLOSE CURSOR ALL" => self.doubt_pin(Pin::HeldCursor),
            _ if tag == b"DISCARD TEMP" || tag.starts_with(b"DROP ") => self.doubt_pin(Pin::Temporary),
            _ => {}
        }
    }

    /// Sends the query that is due, if the session is between two transactions.
    pub(super) fn inspect(&mut self, backend: &mut Backend, out: &mut Out) {
        if backend.has_own_temporary {
            self.inspection.pins.remove(Pin::Temporary);
        }
        // A simple query would destroy an unnamed statement that cannot be sent again.
        if !self.inspection.is_due() || !self.is_idle() || self.long_unnamed {
            return;
        }
        let mut text = String::from(OWN_TRANSACTION);
        let asker = if core::mem::take(&mut self.inspection.probe) {
            text.extend([
                PROBE,
                if backend.default_search_path.is_none() { DEFAULT_SEARCH_PATH } else { "" },
            ]);
            Asker::Probe
        } else {
            let asked = REASONS.iter().filter(|(pin, _)| self.inspection.pins.has(*pin));
            let columns: Vec<String> =
                asked.map(|(_, rows)| alloc::format!("EXISTS (SELECT FROM {rows})")).collect();
            text.extend(["SELECT ", &columns.join(", ")]);
            Asker::Pins
        };
        self.send_own(asker, text.as_bytes(), backend, out);
    }

    /// The answer to the probe.
    pub(super) fn probe_row(&mut self, body: &[u8], backend: &mut Backend) {
        let mut values = back::values(body).flatten();
        let (Some(role), Some(path), Some(temporary)) = (values.next(), values.next(), values.next()) else {
            return;
        };
        self.inspection.answered = true;
        if let Some(default) = values.next() {
            backend.default_search_path = Some(default.to_vec());
        }
        let tracked = |name: &str| self.settings.get(name).or_else(|| backend.base.as_ref()?.get(name));
        let same_role =
            tracked(ROLE).or(backend.default_role.as_ref()).map_or(NO_ROLE, String::as_str).as_bytes()
                == role;
        let expected =
            tracked("search_path").map(String::as_bytes).or(backend.default_search_path.as_deref());
        if !same_role || expected != Some(path) {
            self.due = true;
            // A reload of the server's configuration may have changed it.
            backend.default_search_path = None;
        }
        if temporary == b"t" && !self.pins.has(Pin::Temporary) {
            self.inspection.pins.add(Pin::Temporary);
        }
    }

    /// The answer to the pin check.
    pub(super) fn pins_row(&mut self, body: &[u8]) {
        self.inspection.answered = true;
        let asked = self.inspection.pins;
        for ((pin, _), value) in REASONS.iter().filter(|(pin, _)| asked.has(*pin)).zip(back::values(body)) {
            if value == Some(b"f") { self.pins.remove(*pin) } else { self.pins.add(*pin) }
        }
    }

    /// One of the two queries is over. What it failed to rule out is assumed.
    pub(super) fn inspected(&mut self, asker: Asker) {
        let answered = core::mem::take(&mut self.inspection.answered);
        if asker == Asker::Probe {
            self.due |= !answered;
            return;
        }
        for pin in core::mem::take(&mut self.inspection.pins).iter().filter(|_| !answered) {
            self.pins.add(pin);
        }
    }

    /// DISCARD ALL has completed. The pins stay if more was sent behind it. The pin for temporary objects always
    /// waits for the pin check, because a later error in the same batch can roll their removal back.
    pub(super) fn discarded(&mut self) {
        self.doubt_pins();
        let temporary = self.pins.has(Pin::Temporary);
        let behind = self.owed.iter().skip(1).any(|expect| !matches!(expect, Expect::Sync { .. }));
        if !behind {
            self.pins.discard();
            self.own.clear();
        }
        if temporary {
            self.pins.add(Pin::Temporary);
        }
    }
}
