//! Declares the ASN.1 types of a certificate (RFC 5280, appendix A) for the `der` crate to decode.
//!
//! The types of `x509-cert` copy every field, and refuse values that are in use: a path length
//! above 255, as `keytool` writes it, long serial numbers, and identifiers made from a UUID. Here,
//! what is only compared or ignored stays undecoded.

use der::Sequence;
use der::asn1::{AnyRef, BitStringRef, OctetStringRef, UintRef};

#[derive(Sequence)]
pub(super) struct SignedCertificate<'a> {
    pub(super) content: AnyRef<'a>,
    pub(super) algorithm: AlgorithmIdentifier<'a>,
    signature: BitStringRef<'a>,
}

/// `TBSCertificate`.
#[derive(Sequence)]
pub(super) struct TbsCertificate<'a> {
    /// The X.509 version minus one.
    #[asn1(context_specific = "0", optional = "true")]
    pub(super) version: Option<u8>,
    serial_number: AnyRef<'a>,
    pub(super) algorithm: AlgorithmIdentifier<'a>,
    pub(super) issuer: AnyRef<'a>,
    pub(super) validity: Validity<'a>,
    pub(super) subject: AnyRef<'a>,
    pub(super) key: PublicKeyInfo<'a>,
    #[asn1(context_specific = "1", tag_mode = "IMPLICIT", optional = "true")]
    issuer_id: Option<BitStringRef<'a>>,
    #[asn1(context_specific = "2", tag_mode = "IMPLICIT", optional = "true")]
    subject_id: Option<BitStringRef<'a>>,
    #[asn1(context_specific = "3", optional = "true")]
    pub(super) extensions: Option<Vec<Extension<'a>>>,
}

#[derive(Sequence)]
pub(super) struct Validity<'a> {
    pub(super) from: AnyRef<'a>,
    pub(super) to: AnyRef<'a>,
}

/// An algorithm with its parameters.
#[derive(Sequence, Clone, Copy, PartialEq, Eq)]
pub(super) struct AlgorithmIdentifier<'a> {
    pub(super) id: AnyRef<'a>,
    pub(super) parameters: Option<AnyRef<'a>>,
}

#[derive(Sequence, PartialEq, Eq)]
pub(super) struct PublicKeyInfo<'a> {
    pub(super) algorithm: AlgorithmIdentifier<'a>,
    pub(super) key: BitStringRef<'a>,
}

#[derive(Sequence)]
pub(super) struct RsaPublicKey<'a> {
    pub(super) modulus: UintRef<'a>,
    exponent: UintRef<'a>,
}

/// `RSASSA-PSS-params` (RFC 4055). The defaults mean SHA-1, so the first three must be present.
#[derive(Sequence)]
pub(super) struct PssParameters<'a> {
    #[asn1(context_specific = "0")]
    pub(super) hash: AlgorithmIdentifier<'a>,
    #[asn1(context_specific = "1")]
    pub(super) mask: AlgorithmIdentifier<'a>,
    #[asn1(context_specific = "2")]
    pub(super) salt_bytes: u8,
    #[asn1(context_specific = "3", optional = "true")]
    trailer: Option<u8>,
}

#[derive(Sequence)]
pub(super) struct Extension<'a> {
    pub(super) id: AnyRef<'a>,
    pub(super) is_critical: Option<bool>,
    pub(super) value: &'a OctetStringRef,
}

#[derive(Sequence)]
pub(super) struct BasicConstraints {
    pub(super) is_ca: Option<bool>,
    path_length: Option<u64>,
}

#[derive(Sequence)]
pub(super) struct NameConstraints<'a> {
    #[asn1(context_specific = "0", tag_mode = "IMPLICIT", optional = "true")]
    pub(super) permitted: Option<Vec<Subtree<'a>>>,
    #[asn1(context_specific = "1", tag_mode = "IMPLICIT", optional = "true")]
    pub(super) excluded: Option<Vec<Subtree<'a>>>,
}

#[derive(Sequence)]
pub(super) struct Subtree<'a> {
    pub(super) base: AnyRef<'a>,
    #[asn1(context_specific = "0", tag_mode = "IMPLICIT", optional = "true")]
    minimum: Option<u64>,
    #[asn1(context_specific = "1", tag_mode = "IMPLICIT", optional = "true")]
    maximum: Option<u64>,
}
