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

/// Returns the fault, if any, and the number of signatures checked.
fn search(
    trusted: Option<&CertificateDer<'static>>,
    own: &[u8],
    sent: &[CertificateDer<'_>],
) -> (Option<Fault>, usize) {
    let roots = Roots::new(trusted.into_iter().cloned().map(Some).collect());
    let mut search = Search::new(&roots, NOW_S);
    let refusal = search.verify(own, sent).err();
    (refusal.map(|refusal| refusal.fault), search.signatures)
}

#[test]
fn no_key_is_used_that_only_the_server_vouches_for() {
    let [root, own, middle] = chain().unwrap();
    let unknown = Some(Fault::UnknownIssuer { damaged: 0 });
    let sent = [middle, root];
    assert_eq!(search(None, &own, &sent), (unknown, 0));
    let [middle, root] = sent;
    let bad = Some(Fault::BadSignature);
    assert_eq!(search(Some(&root), &own, &[forged(&middle)]), (bad, 1));
    assert_eq!(
        search(Some(&root), &own, &[forged(&middle), middle]),
        (None, 3)
    );
}

#[test]
fn slow_checks_for_chains_that_are_refused_are_few() {
    let [root, own, middle] = chain().unwrap();
    for (own, middle) in [(own.clone(), forged(&middle)), (forged(&own), middle)] {
        let result = search(Some(&root), &own, &vec![middle; 90]);
        assert_eq!(result, (Some(Fault::TooComplex), WASTED_SLOW_CHECKS_MAX));
    }
}
