//! Places on top of a pool's size, for those who have waited for long.
//!
//! ```text
//!   all places are taken ▶ the first in the queue has waited `after` ▶ one of the reserve is opened for each who has
//! ```
//! As PgBouncer means it: a connection of the reserve is one like any other then, until it has been idle for long or
//! has become old. Costs nothing while the pool is not full.

use super::Pool;
use crate::config::database::ReservePool;

impl Pool {
    /// Connections that it may have at most, with all of its reserve.
    #[must_use]
    pub fn max_size(&self) -> usize {
        self.share.capacity() + self.reserve.get().size
    }

    /// Connections that it may have now.
    #[must_use]
    pub fn slots(&self) -> usize {
        if self.late() > 0 { self.max_size() } else { self.share.capacity() }
    }

    /// For how many of those who wait one more connection may be opened.
    pub(crate) fn wanting(&self) -> usize {
        let full = self.share.taken() >= self.share.capacity();
        if full { self.late() } else { self.waiters.borrow().len() }
    }

    /// How many wait for so long that the reserve is for them.
    fn late(&self) -> usize {
        let ReservePool { size, after: Some(after) } = self.reserve.get() else { return 0 };
        if size == 0 || self.share.taken() < self.share.capacity() {
            return 0;
        }
        // They stand in the order of their coming.
        let waiters = self.waiters.borrow();
        waiters.iter().take_while(|w| w.since.elapsed() >= after).filter(|w| !w.gone.get()).count()
    }
}
