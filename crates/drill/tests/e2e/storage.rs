//! Re-cloning on the host's own storage layout.
