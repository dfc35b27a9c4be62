//! Mutual exclusion between members. Each agent grants its lock to one member at a time, and a member must
//! acquire the locks of all agents.

use std::time::{Duration, Instant};

use cluster::NodeId;
use os::sync::Mutex;

pub struct MemberLock {
    held: Mutex<Option<(NodeId, Instant)>>,
    /// The lock expires after this long, because its holder may have crashed.
    limit: Duration,
}

impl MemberLock {
    pub const fn new(limit: Duration) -> Self {
        Self { held: Mutex::new(None), limit }
    }

    /// Acquires or renews the lock. The error has the current holder and the lock's age in seconds.
    pub fn take(&self, who: &NodeId) -> Result<(), (NodeId, u64)> {
        let mut held = self.held.lock();
        if let Some((other, since)) = held.as_ref().filter(|(n, at)| n != who && at.elapsed() < self.limit) {
            return Err((other.clone(), since.elapsed().as_secs()));
        }
        *held = Some((who.clone(), Instant::now()));
        Ok(())
    }

    /// Releases the lock if `who` holds it.
    pub fn end(&self, who: &NodeId) {
        self.held.lock().take_if(|(held, _)| held == who);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lock_is_exclusive_until_released_or_expired() {
        let [one, other] = ["n1", "n2"].map(|n| NodeId::new(n).unwrap());
        let turn = MemberLock::new(Duration::MAX);
        assert!(turn.take(&one).is_ok() && turn.take(&other).is_err());
        turn.end(&other);
        assert!(turn.take(&other).is_err() && turn.take(&one).is_ok(), "the holder can reacquire");
        turn.end(&one);
        assert!(turn.take(&other).is_ok());
        let lapsed = MemberLock::new(Duration::ZERO);
        assert!(lapsed.take(&one).is_ok() && lapsed.take(&other).is_ok());
    }
}
