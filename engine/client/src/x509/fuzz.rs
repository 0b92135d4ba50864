//! Feeds arbitrary bytes to the reader of certificates and to the search for a chain.

use super::certificate::{Certificate, key_of, validity_of};
use super::refusal::Fault;
use super::roots::Roots;
use crate::rustls::pki_types::CertificateDer;
use der::asn1::AnyRef;
use der::{Decode, Reader, SliceReader};

/// A time at which the certificates of the seeds are valid.
const NOW_S: u64 = 1_700_000_000;

/// Reads `data` as DER certificates in a row: a trusted one, the server's, and others that the
/// server sends. Asserts that their order does not matter, and that sending one earns no trust.
pub fn certificates(data: &[u8]) {
    let all = split(data);
    // A fuzzer cannot sign, so this check is also run on certificates that form no chain.
    let read = all.iter().filter_map(|der| Certificate::read(der).ok());
    let read: Vec<_> = read.take(8).collect();
    for certificate in &read {
        let _ = certificate
            .constraints
            .check(read.iter().map(|below| &*below.names));
    }
    let [trusted, own, sent @ ..] = &all[..] else {
        return;
    };
    let _ = (key_of(own), validity_of(own));
    assert!(Roots::default().verify(own, &all, NOW_S).is_err());
    let roots = Roots::new(vec![Some(trusted.clone())]);
    let accepts = |sent: &[CertificateDer<'_>]| match roots.verify(own, sent, NOW_S) {
        Ok(()) => Some(true),
        Err(refusal) => {
            assert!(refusal.to_string().contains("the server's certificate"));
            (refusal.fault != Fault::TooComplex).then_some(false)
        }
    };
    let reversed: Vec<_> = sent.iter().rev().cloned().collect();
    // With more certificates, the refusal may not say that a limit has ended the search.
    if let (Some(one), Some(other)) = (accepts(sent), accepts(&reversed))
        && sent.len() <= 2
    {
        assert_eq!(one, other);
    }
}

/// Splits `data` into DER values. What is left is the last part.
fn split(mut data: &[u8]) -> Vec<CertificateDer<'static>> {
    let first_len = |data: &[u8]| {
        let mut reader = SliceReader::new(data).ok()?;
        AnyRef::decode(&mut reader).ok()?;
        usize::try_from(reader.position()).ok()
    };
    let mut parts = Vec::new();
    while !data.is_empty() {
        let (part, rest) = data.split_at(first_len(data).unwrap_or(data.len()));
        parts.push(part.to_vec().into());
        data = rest;
    }
    parts
}

#[cfg(test)]
mod tests {
    use super::*;

    const SEED: &[u8] = include_bytes!("../../../../tests/fuzz/seeds/certificates/constrained");

    #[test]
    fn the_seed_is_a_valid_chain_and_changed_bytes_cause_no_panic() {
        let all = split(SEED);
        let roots = Roots::new(vec![Some(all[0].clone())]);
        assert!(roots.verify(&all[1], &all[2..], NOW_S).is_ok());
        for at in (0..SEED.len()).step_by(5) {
            let mut changed = SEED.to_vec();
            changed[at] ^= 1 << (at % 8);
            certificates(&changed);
        }
    }
}
