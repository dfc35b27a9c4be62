//! The cluster recovers without an operator once the cause of a fault is removed.
