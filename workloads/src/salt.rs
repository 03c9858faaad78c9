//! Random streams that change when a simulated run branches.

use rand_chacha::ChaCha8Rng;
use rt::Rngs;
use std::ops::{Deref, DerefMut};
use std::sync::atomic::{AtomicU64, Ordering};

/// Zero until the first branch. A process makes only one run.
static SALT: AtomicU64 = AtomicU64::new(0);

/// Gives all [`Salted`] streams of this process other numbers from now on, also future streams.
pub fn set_salt(salt: u64) {
    SALT.store(salt, Ordering::Relaxed);
}

/// A named random stream that follows [`set_salt`]. Without a salt, it has the numbers of
/// [`Rngs::stream`].
pub struct Salted {
    rng: ChaCha8Rng,
    /// The salt that `rng` has got.
    salt: u64,
}

impl Salted {
    pub fn new(rngs: &Rngs, name: &str) -> Self {
        let rng = rngs.stream(name);
        Salted { rng, salt: 0 }
    }
}

impl Deref for Salted {
    type Target = ChaCha8Rng;

    fn deref(&self) -> &ChaCha8Rng {
        &self.rng
    }
}

/// Every draw passes through here.
impl DerefMut for Salted {
    #[inline]
    fn deref_mut(&mut self) -> &mut ChaCha8Rng {
        let salt = SALT.load(Ordering::Relaxed);
        if salt != self.salt {
            self.rng
                .set_stream(self.rng.get_stream() ^ self.salt ^ salt);
            self.salt = salt;
        }
        &mut self.rng
    }
}
