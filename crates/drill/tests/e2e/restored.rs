//! Members whose disk was restored from a snapshot.
