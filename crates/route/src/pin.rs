//! Why a client keeps its server although no transaction is open.

use derive_more::Display;
use strum::VariantArray;

/// What can't be moved to another server. The texts are the values of the console's `pins` column, so they are fixed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Display, VariantArray)]
pub enum Pin {
    /// It LISTENs.
    #[display("listens for notifications")]
    Listen,
    /// It made a temporary table.
    #[display("has a temporary table")]
    Temporary,
    /// It has a cursor WITH HOLD.
    #[display("has a cursor WITH HOLD")]
    HeldCursor,
    /// It holds an advisory lock of its session.
    #[display("holds an advisory lock")]
    AdvisoryLock,
    /// It prepared a statement by SQL's PREPARE.
    #[display("prepared a statement with PREPARE")]
    SqlPrepared,
    /// It LOADed a library.
    #[display("loaded a library")]
    Loaded,
    /// It is another user than it logged in as.
    #[display("changed its user")]
    Authorization,
    /// A statement is too long to be said again.
    #[display("prepared a statement too long to keep")]
    LongStatement,
    /// It speaks the replication protocol.
    #[display("speaks the replication protocol")]
    Replication,
    /// It calls functions that change settings of the application's own, whose names are not known.
    #[display("has settings that can't be followed")]
    Settings,
}

impl Pin {
    fn bit(self) -> u16 {
        1 << (self as u16)
    }
}

/// All the reasons of one client.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Pins(u16);

impl Pins {
    /// Adds a reason.
    pub fn add(&mut self, pin: Pin) {
        self.0 |= pin.bit();
    }

    /// Takes a reason away.
    pub fn remove(&mut self, pin: Pin) {
        self.0 &= !pin.bit();
    }

    /// Whether `pin` is one of the reasons.
    #[must_use]
    pub fn has(self, pin: Pin) -> bool {
        self.0 & pin.bit() != 0
    }

    /// Takes all away that DISCARD ALL undoes.
    pub fn discard(&mut self) {
        let kept = Pin::Replication.bit() | Pin::Loaded.bit();
        self.0 &= kept;
    }

    /// Whether there is none.
    #[must_use]
    pub fn is_empty(self) -> bool {
        self.0 == 0
    }

    /// The reasons.
    pub fn iter(self) -> impl Iterator<Item = Pin> {
        Pin::VARIANTS.iter().copied().filter(move |pin| self.has(*pin))
    }
}
