//! The cluster is reported as writable only while a new client can log in and commit.
