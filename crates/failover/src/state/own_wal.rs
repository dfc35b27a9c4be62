//! Tracks whether this member's WAL may have been restored from an older copy. `election::wal_trust` applies
//! that to elections.

use core::time::Duration;

use cluster::report::WalTrust;
use cluster::{Lsn, Term, Time};

/// After the local disk was restored, the primary's reports are not used to verify the local WAL for this
/// long. A reported flush position can be 750 ms old, so an earlier report might not cover all WAL that this
/// member acknowledged before the restore. A reboot needs no delay, because it takes longer than that.
const REPORT_DELAY: Duration = Duration::from_secs(2);

/// How far this member's own WAL is trusted.
#[derive(Clone, Copy, Debug, Default)]
pub struct OwnWal {
    /// `None` until the files have been checked once.
    pub(crate) trust: Option<WalTrust>,
    /// Reports from the primary that arrive at or after this time cover all WAL that this member has
    /// acknowledged.
    pub(crate) reports_from: Time,
    /// A term and the primary's flush position in it. This member's WAL counts as verified once it reaches
    /// that position.
    pub(crate) target: Option<(Term, Lsn)>,
    /// The server has stopped since its WAL files were last checked, so they might have been replaced.
    unchecked: bool,
    /// This agent has rebuilt the data directory since the WAL files were last checked, so the next check
    /// should expect replaced files.
    rebuilt: bool,
}

impl OwnWal {
    /// The verification status of this member's WAL, as reported to other members.
    #[must_use]
    pub fn trust(&self) -> WalTrust {
        match self.trust {
            Some(WalTrust::Verified) if self.unchecked => WalTrust::Unverified,
            Some(trust) => trust,
            None => WalTrust::Unverified,
        }
    }

    /// Records the result of checking whether the local WAL files can still be trusted; `None` means that
    /// nothing has changed.
    pub(crate) fn on_checked(&mut self, now: Time, found: Option<WalTrust>) {
        let expected = core::mem::take(&mut self.rebuilt);
        self.unchecked = false;
        if found.is_some() && !expected {
            // A newly started agent can use all its peer reports, because it received them after the reboot.
            let rebooted = self.trust.is_none() && found == Some(WalTrust::Unverified);
            let from = if rebooted { Time::default() } else { now + REPORT_DELAY };
            (self.trust, self.reports_from, self.target) = (found, from, None);
        }
    }

    pub(crate) fn on_server_stopped(&mut self) {
        self.unchecked = true;
    }

    /// Expects replaced files after a cutover. That does not verify the WAL, because the staged directory could itself
    /// come from a disk snapshot.
    pub(crate) fn on_replaced(&mut self) {
        // The result of the first check must not be skipped.
        self.rebuilt = self.trust.is_some();
    }

    /// Marks the WAL as verified after a rebuild. That is safe because elections ignore the member's position
    /// until it has caught up.
    pub(crate) fn on_rebuilt(&mut self) {
        (self.trust, self.rebuilt) = (Some(WalTrust::Verified), true);
    }
}
