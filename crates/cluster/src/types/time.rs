//! A moment on one host's own clock, always handed in, never read here.
//!
//! The shells take it from CLOCK_BOOTTIME, which goes on while the host sleeps:
//! a lease must not look fresh because its holder was suspended. Moments of two
//! hosts are never compared.

use core::ops::{Add, Sub};
use core::time::Duration;

use derive_more::Debug;
use serde::{Deserialize, Serialize};

/// Time since an arbitrary origin of this host.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Debug)]
#[serde(transparent)]
#[debug("{}ms", _0.as_millis())]
pub struct Time(pub Duration);

impl Time {
    /// How long ago `earlier` was; zero if it lies ahead.
    #[must_use]
    pub fn since(self, earlier: Self) -> Duration {
        self.0.saturating_sub(earlier.0)
    }
}

impl Add<Duration> for Time {
    type Output = Self;
    fn add(self, d: Duration) -> Self {
        Self(self.0.saturating_add(d))
    }
}

impl Sub<Duration> for Time {
    type Output = Self;
    fn sub(self, d: Duration) -> Self {
        Self(self.0.saturating_sub(d))
    }
}
