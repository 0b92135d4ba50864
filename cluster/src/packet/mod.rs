//! Encrypts and authenticates outgoing packets ("seals" them), and decrypts ("opens") or refuses
//! incoming ones.
//!
//! Datagrams and stream frames share one format, with all numbers big-endian:
//!
//! ```text
//! [magic 2][protocol version 1][kind 1][key id 4][hash of the cluster's name 4][nonce 24]
//! [XChaCha20 ciphertext][Poly1305 tag 16]
//! ```
//!
//! Everything before the ciphertext is associated data, so it cannot be changed without a key. This
//! clear-text header holds only what a misconfigured peer needs to learn why it is refused.

mod datagram;
mod keys;
mod replay;

pub use datagram::{DATAGRAM_BYTES_MAX, Datagram, PAYLOAD_BYTES_MAX, receiver};
pub use keys::{Key, KeyId, Keys};
pub use replay::{Fresh, Replays};

use chacha20poly1305::{AeadInOut, Tag, XNonce};
use core::array::from_fn;

/// The first bytes of every datagram and frame.
pub const MAGIC: [u8; 2] = [0xc7, 0x52];
/// The version of the wire protocol. All nodes of a cluster must use the same version.
pub const PROTOCOL_VERSION: u8 = 4;
/// Bytes before the ciphertext.
pub const HEADER_BYTES: usize = 36;
/// The number of bytes that encryption adds to a packet: the header and the authentication tag.
pub const OVERHEAD_BYTES: usize = HEADER_BYTES + TAG_BYTES;
/// An encryption nonce, which must never be reused with the same key.
pub type Nonce = [u8; NONCE_BYTES];

const NONCE_BYTES: usize = 24;
const TAG_BYTES: usize = 16;

/// The type of a packet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// A gossip datagram.
    Datagram,
    /// A frame of a stream.
    Frame,
    /// The reason why a frame was refused. Not encrypted, since the peer could not decrypt it.
    Refusal,
}

impl Kind {
    /// The byte that encodes this kind on the wire.
    pub const fn code(self) -> u8 {
        match self {
            Self::Datagram => 1,
            Self::Frame => 2,
            Self::Refusal => 3,
        }
    }
}

/// Why a received packet was refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, thiserror::Error)]
#[repr(u8)]
pub enum Cause {
    /// The packet is shorter than a header plus an authentication tag, or longer than any that a
    /// node sends.
    #[error("impossible length")]
    Length = 1,
    /// Traffic of another protocol.
    #[error("not a ringscrape packet")]
    Magic = 2,
    /// Another version of the protocol.
    #[error("another protocol version")]
    Version = 3,
    /// A datagram where a frame is expected, or the other way round.
    #[error("unexpected kind of packet")]
    Kind = 4,
    /// From a cluster with another name.
    #[error("another cluster name")]
    ClusterName = 5,
    /// Encrypted with a key that is not in the key file.
    #[error("an unknown key")]
    Key = 6,
    /// The header is valid but the tag is not: the packet was altered, or made without the key.
    #[error("not authentic")]
    Forged = 7,
    /// The packet is authentic, but cannot be decoded.
    #[error("malformed")]
    Malformed = 8,
    /// The packet was seen before, or is too old for the replay check.
    #[error("replayed")]
    Replayed = 9,
    /// The packet is from or to an outdated incarnation of a node.
    #[error("outdated incarnation")]
    Stale = 10,
    /// The sender has this node's name.
    #[error("from this node itself")]
    Own = 11,
}

impl Cause {
    /// Every cause, in the order of their codes.
    pub const ALL: [Self; 11] = [
        Self::Length,
        Self::Magic,
        Self::Version,
        Self::Kind,
        Self::ClusterName,
        Self::Key,
        Self::Forged,
        Self::Malformed,
        Self::Replayed,
        Self::Stale,
        Self::Own,
    ];

    /// The label value for this cause in metrics.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Length => "length",
            Self::Magic => "magic",
            Self::Version => "protocol_version",
            Self::Kind => "kind",
            Self::ClusterName => "cluster_name",
            Self::Key => "key",
            Self::Forged => "forged",
            Self::Malformed => "malformed",
            Self::Replayed => "replayed",
            Self::Stale => "stale",
            Self::Own => "own",
        }
    }

    /// The byte that encodes this cause in a refusal.
    pub const fn code(self) -> u8 {
        self as u8
    }

    /// The cause with this byte.
    pub fn from_code(code: u8) -> Option<Self> {
        Self::ALL.into_iter().find(|cause| cause.code() == code)
    }
}

/// Encrypts and authenticates `plain` with the first key.
pub fn seal(keys: &Keys, kind: Kind, nonce: &Nonce, plain: &[u8]) -> Vec<u8> {
    let key = keys.encryption_key();
    let mut bytes = Vec::with_capacity(OVERHEAD_BYTES + plain.len());
    bytes.extend_from_slice(&header(kind, key.id(), keys.cluster_hash()));
    bytes.extend_from_slice(nonce);
    bytes.extend_from_slice(plain);
    let (header, text) = bytes.split_at_mut(HEADER_BYTES);
    let nonce = XNonce::from(*nonce);
    let sealed = key
        .cipher()
        .encrypt_inout_detached(&nonce, header, text.into());
    // The cipher fails only for a plaintext of more than 256 GiB.
    debug_assert!(sealed.is_ok(), "BUG: the plaintext is too long to encrypt");
    bytes.extend_from_slice(&sealed.unwrap_or_default());
    bytes
}

/// Verifies and decrypts the output of [`seal`], with whichever key matches.
///
/// # Errors
/// The cause of the first check that fails.
pub fn open(keys: &Keys, kind: Kind, bytes: &[u8]) -> Result<Vec<u8>, Cause> {
    let (header, rest) = bytes.split_at_checked(HEADER_BYTES).ok_or(Cause::Length)?;
    let clear = Header::read(header)?;
    if clear.version != PROTOCOL_VERSION {
        return Err(Cause::Version);
    }
    if clear.kind != kind.code() {
        return Err(Cause::Kind);
    }
    if clear.cluster_hash != keys.cluster_hash() {
        return Err(Cause::ClusterName);
    }
    let text_len = rest.len().checked_sub(TAG_BYTES).ok_or(Cause::Length)?;
    let (text, tag) = rest.split_at(text_len);
    let tag = Tag::try_from(tag).map_err(|_| Cause::Length)?;
    let nonce = XNonce::from(clear.nonce);
    let mut cause = Cause::Key;
    for key in keys.with_id(clear.key_id) {
        let mut plain = text.to_vec();
        let opened =
            key.cipher()
                .decrypt_inout_detached(&nonce, header, plain.as_mut_slice().into(), &tag);
        match opened {
            Ok(()) => return Ok(plain),
            Err(_) => cause = Cause::Forged,
        }
    }
    Err(cause)
}

/// Encodes a refusal, which tells a peer why its frame was not accepted.
pub fn refusal(cause: Cause) -> Vec<u8> {
    let mut bytes = header(Kind::Refusal, KeyId::default(), 0).to_vec();
    bytes.push(cause.code());
    bytes
}

/// The cause in a refusal; `None` if the bytes are not a refusal.
pub fn read_refusal(bytes: &[u8]) -> Option<Cause> {
    let (header, code) = bytes.split_at_checked(CLEAR_BYTES)?;
    let is_refusal = header[..2] == MAGIC && header[3] == Kind::Refusal.code();
    match code {
        [code] if is_refusal => Cause::from_code(*code),
        _ => None,
    }
}

/// Bytes before the nonce.
const CLEAR_BYTES: usize = HEADER_BYTES - NONCE_BYTES;

fn header(kind: Kind, key_id: KeyId, cluster_hash: u32) -> [u8; CLEAR_BYTES] {
    let mut header = [0; CLEAR_BYTES];
    header[..2].copy_from_slice(&MAGIC);
    header[2] = PROTOCOL_VERSION;
    header[3] = kind.code();
    header[4..8].copy_from_slice(&key_id);
    header[8..].copy_from_slice(&cluster_hash.to_be_bytes());
    header
}

/// A header's fields.
struct Header {
    version: u8,
    kind: u8,
    key_id: KeyId,
    cluster_hash: u32,
    nonce: Nonce,
}

impl Header {
    fn read(header: &[u8]) -> Result<Self, Cause> {
        let header: &[u8; HEADER_BYTES] = header.try_into().map_err(|_| Cause::Length)?;
        if header[..2] != MAGIC {
            return Err(Cause::Magic);
        }
        Ok(Self {
            version: header[2],
            kind: header[3],
            key_id: from_fn(|at| header[4 + at]),
            cluster_hash: u32::from_be_bytes(from_fn(|at| header[8 + at])),
            nonce: from_fn(|at| header[CLEAR_BYTES + at]),
        })
    }
}

#[cfg(test)]
mod tests;
