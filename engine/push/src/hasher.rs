//! Hashes with a random key, so that no sender can make its series collide with another's.

use xxhash_rust::xxh3::xxh3_128_with_secret;

#[derive(Debug)]
pub(crate) struct Hasher([u8; 192]);

impl Default for Hasher {
    fn default() -> Self {
        let random = ahash::RandomState::new();
        Self(std::array::from_fn(|index| random.hash_one(index) as u8))
    }
}

impl Hasher {
    #[inline]
    pub(crate) fn hash(&self, bytes: &[u8]) -> u128 {
        xxh3_128_with_secret(bytes, &self.0)
    }
}
