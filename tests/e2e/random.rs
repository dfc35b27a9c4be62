//! The choices of seeded tests. `TANIST_E2E_SEED` selects another sequence.

use std::hash::{DefaultHasher, Hasher as _};

pub struct Random {
    pub seed: u64,
    state: DefaultHasher,
}

impl Random {
    pub fn new(default_seed: u64) -> Self {
        let seed = std::env::var("TANIST_E2E_SEED").map_or(default_seed, |seed| seed.parse().unwrap());
        let mut state = DefaultHasher::new();
        state.write_u64(seed);
        Self { seed, state }
    }

    pub fn below(&mut self, limit: u64) -> u64 {
        self.state.write_u8(0);
        self.state.finish() % limit
    }

    /// Another sequence, for a concurrent task.
    pub fn fork(&mut self) -> Self {
        let mut state = DefaultHasher::new();
        state.write_u64(self.below(u64::MAX));
        Self { seed: self.seed, state }
    }

    pub fn choose<T: Clone>(&mut self, items: &[T]) -> T {
        items[self.below(items.len() as u64) as usize].clone()
    }
}
