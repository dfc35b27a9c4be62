//! Stopping the primary's service.
