//! What the pools of one database share on all threads: the latest function catalog, and who reads the next.

use alloc::sync::{Arc, Weak};
use alloc::vec::Vec;
use core::cell::RefCell;

use super::FunctionCatalog;

/// How long a small function catalog is used before its fingerprint is verified again.
const VALID_MS: u64 = 1_000;
/// The validity grows by `rows / ROWS_PER_MS` milliseconds. This limits the time spent verifying large catalogs.
const ROWS_PER_MS: u64 = 2;
/// From this many rows on, clients would notice a verification, so it runs in the background.
const LARGE_ROWS: u64 = 2_000;
/// A check in the background is followed by a pause of this many times its duration.
const PAUSE_FACTOR: u64 = 4;
/// No check takes longer, given the timeout of its queries.
const CHECK_MS_MAX: u64 = 30_000;

/// A lock around a [`CatalogState`].
pub trait SharedCatalog: core::fmt::Debug {
    fn with(&self, action: &mut dyn FnMut(&mut CatalogState));
}

impl SharedCatalog for RefCell<CatalogState> {
    fn with(&self, action: &mut dyn FnMut(&mut CatalogState)) {
        action(&mut self.borrow_mut());
    }
}

/// One reading of the definitions.
#[derive(Debug, Default)]
pub(crate) struct Reading {
    pub catalog: FunctionCatalog,
    /// The result of `FINGERPRINT` before the reading; empty if there has been none.
    pub fingerprint: Vec<u8>,
    pub rows: u64,
    /// The value of `CatalogState::begun` at its beginning.
    pub number: u64,
}

impl Reading {
    pub fn valid_ms(&self) -> u64 {
        VALID_MS + self.rows / ROWS_PER_MS
    }

    pub fn is_large(&self) -> bool {
        self.rows >= LARGE_ROWS
    }
}

#[derive(Debug, Default)]
pub struct CatalogState {
    /// The pools use standbys, so a later reading can be older.
    pub may_lag: bool,
    pub(super) latest: Arc<Reading>,
    /// Alive while the definitions are being read, so that a reader which vanishes blocks nobody.
    pub(super) reader: Weak<()>,
    /// The number of readings that have begun.
    pub(super) begun: u64,
    /// A client has changed a definition since the last check in the background began.
    pub(super) is_expired: bool,
    pub(super) verified_at_ms: u64,
    /// No check in the background begins before this.
    paused_until_ms: u64,
}

impl CatalogState {
    /// Until then, sessions leave the verification of a large catalog to the background.
    pub(super) fn trusted_until_ms(&self) -> u64 {
        let valid_ms = self.latest.valid_ms();
        (self.verified_at_ms + valid_ms).max(self.paused_until_ms) + valid_ms
    }

    pub(super) fn begin_background_check(&mut self, now_ms: u64) -> bool {
        let is_old = now_ms >= self.verified_at_ms + self.latest.valid_ms();
        let begins = (is_old || self.is_expired) && now_ms >= self.paused_until_ms;
        if begins {
            self.is_expired = false;
            self.paused_until_ms = now_ms + CHECK_MS_MAX;
        }
        begins
    }

    pub(super) fn end_background_check(&mut self, duration_ms: u64, now_ms: u64) {
        self.paused_until_ms = now_ms + (duration_ms * PAUSE_FACTOR).clamp(VALID_MS, CHECK_MS_MAX);
    }
}
