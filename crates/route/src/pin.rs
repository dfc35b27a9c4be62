//! Why a client keeps its server although no transaction is open.

use derive_more::Display;
use strum::VariantArray;

/// State that keeps a client on its server connection. The texts are the values of the console's `pins` column, so they are fixed.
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
    /// It has created a temporary replication slot.
    #[display("has a temporary replication slot")]
    TemporarySlot,
    /// It has called a function such as `setseed` or `dblink_connect`.
    #[display("called a function that keeps state in its connection")]
    FunctionState,
}

impl Pin {
    /// Whether a switchover can recreate this state on the next primary.
    #[must_use]
    pub fn is_movable(self) -> bool {
        matches!(self, Self::Listen | Self::AdvisoryLock)
    }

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
        let kept =
            Pin::Replication.bit() | Pin::Loaded.bit() | Pin::TemporarySlot.bit() | Pin::FunctionState.bit();
        self.0 &= kept;
    }

    /// The reasons of both.
    #[must_use]
    pub fn union(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    /// Whether there are reasons, and all are of a kind that applications end after a piece of work.
    #[must_use]
    pub fn are_transient(self) -> bool {
        let lasting = [Pin::Listen, Pin::Loaded, Pin::Replication, Pin::Settings, Pin::FunctionState];
        !self.is_empty() && !lasting.into_iter().any(|pin| self.has(pin))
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
