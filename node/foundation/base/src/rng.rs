//! Random numbers: one named ChaCha stream per purpose, so that an additional draw in one place
//! does not change the numbers elsewhere.

use rand_chacha::ChaCha8Rng;
use rand_core::SeedableRng;

/// A master seed from which streams are derived by name.
#[derive(Clone)]
pub struct Rngs {
    seed: [u8; 32],
}

impl Rngs {
    pub fn from_seed(seed: [u8; 32]) -> Self {
        Rngs { seed }
    }

    /// The stream with this name. The same name returns the same stream, from its start.
    pub fn stream(&self, name: &str) -> ChaCha8Rng {
        let mut rng = ChaCha8Rng::from_seed(self.seed);
        rng.set_stream(xxhash_rust::xxh3::xxh3_64(name.as_bytes()));
        rng
    }
}
