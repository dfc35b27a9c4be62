//! Statements that the proxy refuses, because the server would run them with the wrong result.

use alloc::vec::Vec;

use wire::back::{Diagnostic, TransactionStatus};

use super::{PoolingMode, Session};
use crate::read_after;
use crate::sql::{self, Parameters, StatementKind, StatementTraits};

/// What happens to a statement that would pin the client.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum PinPolicy {
    #[default]
    Allow,
    /// The session stops before it, with `ClientStep::NeedsPin`.
    Ask,
    Refuse,
    /// It fails, because the client has canceled it while it waited.
    Cancel,
}

impl Session {
    /// Keeps the session read-only on a primary. Its startup settings must turn [`crate::settings::READ_ONLY`] on.
    pub fn force_read_only(&mut self) {
        self.settings.force_read_only();
    }

    pub fn set_pin_policy(&mut self, policy: PinPolicy) {
        self.pin_policy = policy;
    }

    /// Whether the client is pinned, or has sent a statement that will pin it. In session mode, it would keep its
    /// connection anyway.
    #[inline]
    #[must_use]
    pub fn is_pinning(&self) -> bool {
        (!self.pins.is_empty() || self.expects_pin && self.is_busy())
            && self.options.mode != PoolingMode::Session
    }

    /// Whether the session must stop before this statement, because of `PinPolicy::Ask`.
    #[inline]
    pub(super) fn needs_pin(
        &mut self,
        text: &[u8],
        traits: &StatementTraits,
        parameters: Parameters<'_>,
    ) -> bool {
        self.pin_policy == PinPolicy::Ask && self.would_pin(text, traits, parameters)
    }

    /// The error to return instead of running the statement, if the proxy refuses it. `None` in a failed
    /// block, where the statement fails anyway.
    #[inline]
    pub(super) fn refusal_of(
        &mut self,
        text: &[u8],
        traits: &StatementTraits,
        parameters: Parameters<'_>,
    ) -> Option<Vec<u8>> {
        let may_set_mode =
            traits.is_multi_statement || matches!(traits.verb, StatementKind::Begin | StatementKind::Other);
        let error = if self.transaction == TransactionStatus::Failed {
            return None;
        } else if may_set_mode && self.settings.is_read_only() && sql::requests_read_write(text) {
            Diagnostic::error("0A000", "cannot set transaction read-write mode on a read-only connection")
                .hint("Connect to the proxy's read-write port.")
        } else if traits.signals && sql::signals_proxy_client(text, parameters) {
            Diagnostic::error(
                "0A000",
                "TAN0847: this process ID identifies a client of the proxy, not a server process",
            )
            .hint(
                "Use the driver's cancel request, statement_timeout, or a process ID from pg_stat_activity.",
            )
        } else if self.pin_policy == PinPolicy::Refuse && self.would_pin(text, traits, parameters) {
            Diagnostic::error(
                "53300",
                "TAN0848: this statement needs a dedicated server connection, and too few are left",
            )
            .hint("List the pinned clients with \"tanist status\" or SHOW PINS, or increase max_connections.")
        } else if self.pin_policy == PinPolicy::Cancel && self.would_pin(text, traits, parameters) {
            Diagnostic::error("57014", "canceling statement due to user request")
        } else {
            return traits.sets.then(|| read_after::refusal(text)).flatten();
        };
        Some(error.to_bytes())
    }

    #[inline]
    fn would_pin(&mut self, text: &[u8], traits: &StatementTraits, parameters: Parameters<'_>) -> bool {
        if self.is_pinning() || self.options.mode == PoolingMode::Session {
            return false;
        }
        traits.temporary
            || traits.holds
            || traits.locks
            || traits.sets && !sql::can_track(text, parameters)
            || pins_on_completion(text, traits)
            || self.functions.effects_of(text, traits).is_some_and(|effects| !effects.pins.is_empty())
    }
}

/// Whether the text has a statement that pins the client only once its command tag has arrived.
#[inline]
pub(super) fn pins_on_completion(text: &[u8], traits: &StatementTraits) -> bool {
    if !traits.is_multi_statement && traits.verb != StatementKind::Other {
        return false;
    }
    let commands: &[&str] = if traits.ends { &["listen", "load"] } else { &["listen", "load", "prepare"] };
    sql::has_command(text, commands)
}
