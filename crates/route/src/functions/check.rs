//! The queries that bring a cached function catalog up to date, on one server connection.

use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::mem::take;

use super::shared::Reading;
use super::{CatalogBuilder, FunctionCache};
use crate::settings::OWN_TRANSACTION;

/// Protects the queries below from the client's settings and temporary tables.
pub(crate) const PREAMBLE: &str =
    "SET LOCAL statement_timeout = '10s'; SET LOCAL jit = off; SET LOCAL search_path = pg_catalog, pg_temp; ";
/// Returns the number of relevant catalog rows, and a value that changes with them.
const FINGERPRINT: &str = include_str!("fingerprint.sql");
/// A query for the kind, name and source code of each database object. If one object depends on another, the
/// dependency is returned as a SQL statement that uses the other object.
const DEFINITIONS: &str = include_str!("definitions.sql");
/// A session waits for another's reading on its server, so that a failover or a timeout finds an ordinary query.
const WAIT: &str = "SELECT pg_sleep(0.02)";
/// After this many waits, the reader is assumed to be stuck behind its client.
const WAITS_MAX: u32 = 500;

#[derive(Debug, Default)]
enum Step {
    #[default]
    Fingerprint,
    Wait,
    Definitions {
        builder: CatalogBuilder,
        number: u64,
        _claim: Arc<()>,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CheckProgress {
    NextQuery,
    Done,
    Failed { is_transient: bool },
}

#[derive(Debug, Default)]
pub struct CatalogCheck {
    step: Step,
    /// The fingerprint that the server has returned.
    fingerprint: Vec<u8>,
    /// Readings with a higher number began after that.
    earlier_readings: u64,
    waits: u32,
    /// Whether the failure of the current query is transient.
    failure: Option<bool>,
}

impl CatalogCheck {
    #[must_use]
    pub fn query(&self) -> String {
        let query = match self.step {
            Step::Fingerprint => FINGERPRINT,
            Step::Wait => WAIT,
            Step::Definitions { .. } => DEFINITIONS,
        };
        [OWN_TRANSACTION, PREAMBLE, query].concat()
    }

    /// Takes the body of a DataRow.
    pub fn add_row(&mut self, body: &[u8]) {
        match &mut self.step {
            Step::Fingerprint => self.fingerprint = body.into(),
            Step::Wait => {}
            Step::Definitions { builder, .. } => builder.add_row(body),
        }
    }

    pub fn fail_query(&mut self, sqlstate: &[u8]) {
        if matches!(self.step, Step::Wait) {
            self.waits = WAITS_MAX;
        } else {
            // Missing privileges and unsupported features are permanent.
            self.failure = Some(!sqlstate.starts_with(b"42") && !sqlstate.starts_with(b"0A"));
        }
    }

    pub fn end_query(&mut self, cache: &mut FunctionCache) -> CheckProgress {
        if let Some(is_transient) = self.failure {
            cache.record_failure(is_transient);
            return CheckProgress::Failed { is_transient };
        }
        match take(&mut self.step) {
            Step::Definitions { builder, number, .. } => {
                let rows = wire::back::values(&self.fingerprint).flatten().next();
                let rows =
                    rows.and_then(|digits| core::str::from_utf8(digits).ok()?.parse().ok()).unwrap_or(0);
                let bytes = builder.bytes;
                cache.publish(
                    Reading {
                        catalog: builder.finish(),
                        fingerprint: take(&mut self.fingerprint),
                        rows,
                        number,
                    },
                    bytes,
                );
                return CheckProgress::Done;
            }
            Step::Fingerprint if self.fingerprint == cache.reading.fingerprint => {
                cache.adopt(cache.reading.clone());
                return CheckProgress::Done;
            }
            Step::Fingerprint => self.earlier_readings = cache.shared(|shared| shared.begun),
            Step::Wait if cache.failure.is_some() && cache.is_paused() => {
                return CheckProgress::Failed { is_transient: true };
            }
            Step::Wait => self.waits += 1,
        }
        self.find_definitions(cache)
    }

    /// Uses another's reading, waits for it, or becomes the reader.
    fn find_definitions(&mut self, cache: &mut FunctionCache) -> CheckProgress {
        let found = cache.shared(|shared| {
            let is_newer = shared.latest.number > self.earlier_readings && !shared.may_lag;
            if shared.latest.fingerprint == self.fingerprint || is_newer {
                return Some(shared.latest.clone());
            }
            self.step = Step::Wait;
            if shared.reader.strong_count() == 0 || self.waits >= WAITS_MAX {
                let claim = Arc::new(());
                shared.reader = Arc::downgrade(&claim);
                shared.begun += 1;
                self.step = Step::Definitions {
                    builder: CatalogBuilder::default(),
                    number: shared.begun,
                    _claim: claim,
                };
            }
            None
        });
        let Some(reading) = found else { return CheckProgress::NextQuery };
        cache.adopt(reading);
        CheckProgress::Done
    }
}
