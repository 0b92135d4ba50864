//! Tests how many signatures a server can make a search check.

use super::*;
use der::asn1::AnyRef;
use der::{Decode, Encode};

/// A root, a server's certificate and its intermediate authority, all with P-521 keys.
const CHAIN: &[u8] = include_bytes!("../../../../../tests/fuzz/seeds/certificates/p521");
const NOW_S: u64 = 1_700_000_000;

fn chain() -> der::Result<[CertificateDer<'static>; 3]> {
    let mut reader = der::SliceReader::new(CHAIN)?;
    let mut next = || AnyRef::decode(&mut reader)?.to_der().map(Into::into);
    Ok([next()?, next()?, next()?])
}

/// The certificate with a signature that is well-formed but wrong.
fn forged(der: &[u8]) -> CertificateDer<'static> {
    let mut der = der.to_vec();
    let last = der.len() - 1;
    der[last] ^= 1;
    der.into()
}

/// Returns the refusal, if any, and the number of signatures in the proposed chains.
fn search(
    trusted: Option<&CertificateDer<'static>>,
    own: &[u8],
    sent: &[CertificateDer<'_>],
) -> (Option<Refusal>, usize) {
    let roots = TrustAnchors::new(trusted.into_iter().cloned().map(Some).collect());
    let mut search = ChainSearch::new(&roots, NOW_S);
    let own = Certificate::read(own).expect("it is well-formed");
    (search.verify(&own, sent).err(), search.signatures)
}

#[test]
fn no_key_is_used_that_only_the_server_vouches_for() {
    let [root, own, middle] = chain().unwrap();
    let unknown = Some(Fault::UnknownIssuer { damaged: 0 }.at(0));
    let sent = [middle, root];
    assert_eq!(search(None, &own, &sent), (unknown, 0));
    let [middle, root] = sent;
    // The refusal names the last signature that was checked.
    let both_forged = search(Some(&root), &forged(&own), &[forged(&middle)]);
    assert_eq!(both_forged.0, Some(Fault::BadSignature.at(1)));
    assert_eq!(
        search(Some(&root), &own, &[forged(&middle), middle]),
        (None, 4)
    );
}

#[test]
fn checks_for_chains_that_are_refused_are_bounded() {
    let [root, own, middle] = chain().unwrap();
    for (own, middle) in [(own.clone(), forged(&middle)), (forged(&own), middle)] {
        let result = search(Some(&root), &own, &vec![middle; 90]);
        assert_eq!(result, (Some(Fault::TooComplex.at(0)), SIGNATURES_MAX));
    }
}
