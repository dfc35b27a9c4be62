//! What the statements of the current transaction may leave in the session, judging by their text.

/// Forgotten once no transaction is open and nothing is owed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Effects {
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
