//! Derives the packet ciphers from the shared secrets and the cluster's name.

use chacha20poly1305::{AeadInOut, KeyInit, XChaCha20Poly1305, XNonce};
use core::fmt;
use xxhash_rust::xxh3::{xxh3_64, xxh3_128_with_seed};

/// A shared secret.
pub type Key = [u8; 32];
/// Identifies a key without revealing it.
pub type KeyId = [u8; 4];

/// The keys of a node. The `Debug` output omits the secrets.
#[derive(Clone)]
pub struct Keys {
    cluster_hash: u32,
    /// The key that encrypts. This key and all `others` can decrypt.
    first: KeyCipher,
    others: Vec<KeyCipher>,
    is_secret: bool,
}

#[derive(Clone)]
pub(super) struct KeyCipher {
    id: KeyId,
    cipher: XChaCha20Poly1305,
}

impl Keys {
    /// The first of `keys` encrypts, and any of them decrypts. To rotate a key, append the new one
    /// on all nodes, then move it to the front on all nodes, then remove the old one.
    ///
    /// If `keys` is empty, a key is derived from the cluster's name. That keeps clusters apart but
    /// provides no security.
    pub fn new(cluster_name: &str, keys: &[Key]) -> Self {
        let (first, others) = match keys {
            [first, others @ ..] => (*first, others),
            [] => (key_of_name(cluster_name), keys),
        };
        Self {
            cluster_hash: xxh3_64(cluster_name.as_bytes()) as u32,
            first: KeyCipher::new(&first),
            others: others.iter().map(KeyCipher::new).collect(),
            is_secret: !keys.is_empty(),
        }
    }

    /// Whether a secret key is configured, as opposed to one derived from the cluster's name.
    pub fn is_secret(&self) -> bool {
        self.is_secret
    }

    pub(super) fn cluster_hash(&self) -> u32 {
        self.cluster_hash
    }

    pub(super) fn encryption_key(&self) -> &KeyCipher {
        &self.first
    }

    pub(super) fn with_id(&self, id: KeyId) -> impl Iterator<Item = &KeyCipher> {
        let all = core::iter::once(&self.first).chain(&self.others);
        all.filter(move |key| key.id == id)
    }
}

impl fmt::Debug for Keys {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter
            .debug_struct("Keys")
            .field("cluster_hash", &self.cluster_hash)
            .field("keys", &(1 + self.others.len()))
            .field("is_secret", &self.is_secret)
            .finish_non_exhaustive()
    }
}

impl KeyCipher {
    fn new(key: &Key) -> Self {
        let cipher = XChaCha20Poly1305::new(&(*key).into());
        Self {
            id: id(&cipher),
            cipher,
        }
    }

    pub(super) fn id(&self) -> KeyId {
        self.id
    }

    pub(super) fn cipher(&self) -> &XChaCha20Poly1305 {
        &self.cipher
    }
}

/// Derives a key's ID: the start of the authentication tag of an empty message under a reserved
/// nonce.
fn id(cipher: &XChaCha20Poly1305) -> KeyId {
    let nonce = XNonce::from(*b"ringscrape key id \0\0\0\0\0\0");
    let tag = cipher.encrypt_inout_detached(&nonce, b"key id", (&mut [][..]).into());
    let tag = tag.unwrap_or_default();
    [tag[0], tag[1], tag[2], tag[3]]
}

fn key_of_name(cluster_name: &str) -> Key {
    let half = |seed| xxh3_128_with_seed(cluster_name.as_bytes(), seed).to_be_bytes();
    let mut key = [0; 32];
    key[..16].copy_from_slice(&half(1));
    key[16..].copy_from_slice(&half(2));
    key
}
