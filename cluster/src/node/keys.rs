//! Replaces the keys of a running node.

use super::Node;
use crate::packet::Keys;

impl Node {
    /// From now on, packets are encrypted and decrypted with `keys` only.
    #[doc(hidden)]
    pub fn set_keys(&mut self, keys: Keys) {
        self.keys = keys;
    }
}
