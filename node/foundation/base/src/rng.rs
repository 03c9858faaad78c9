//! Random numbers: one named ChaCha stream per purpose, so that an additional draw in one place
//! does not change the numbers elsewhere.

use rand_chacha::ChaCha8Rng;
use rand_core::SeedableRng;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// A master seed from which streams are derived by name.
#[derive(Clone)]
pub struct Rngs {
    seed: [u8; 32],
    /// Shared by all clones.
    unique_streams: Arc<AtomicU64>,
}

impl Rngs {
    pub fn from_seed(seed: [u8; 32]) -> Self {
        Rngs {
            seed,
            unique_streams: Arc::default(),
        }
    }

    /// The stream with this name. The same name returns the same stream, from its start.
    pub fn stream(&self, name: &str) -> ChaCha8Rng {
        let mut rng = ChaCha8Rng::from_seed(self.seed);
        rng.set_stream(xxhash_rust::xxh3::xxh3_64(name.as_bytes()));
        rng
    }

    /// A stream that no other call returns, even with the same name. Use it for keys, salts and
    /// nonces in code that a process may run more than once.
    pub fn unique_stream(&self, name: &str) -> ChaCha8Rng {
        let mut rng = ChaCha8Rng::from_rng(&mut self.stream(name));
        rng.set_stream(self.unique_streams.fetch_add(1, Ordering::Relaxed));
        rng
    }
}
