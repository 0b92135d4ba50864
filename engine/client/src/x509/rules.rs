//! Judges one chain by OpenSSL's errors, and by the rules in which Go differs from OpenSSL.

use super::Peer;
use super::certificate::Certificate;
use super::libcrypto::{self, VerifyError};
use super::refusal::{Fault, Refusal};
use openssl::x509::{X509, X509KeyUsage};
use openssl_sys as ffi;

/// Checks a chain that leads from the server's certificate to a trusted issuer. A refusal is
/// waivable only if all faults of the chain are.
pub(super) fn check(chain: &[&Certificate<'_>], peer: Peer, now_s: u64) -> Result<(), Refusal> {
    let top = chain.len() - 1;
    for depth in (0..top).rev() {
        let above = depth + 1;
        chain[above].key().map_err(|fault| fault.at(above))?;
        chain[depth]
            .check_algorithm()
            .map_err(|fault| fault.at(depth))?;
    }
    let parse = |depth: usize| {
        chain[depth]
            .parsed(depth > 0)
            .map_err(|fault| fault.at(depth))
    };
    let parsed = (0..=top).map(parse).collect::<Result<Vec<_>, _>>()?;
    let report = libcrypto::validate(&parsed).map_err(|_| Fault::Malformed.at(0))?;
    let judge = |complaint: &VerifyError| classify_error(*complaint, chain, &parsed, peer);
    if !report.is_complete {
        let cause = report.errors.last().and_then(judge);
        let cause = cause.filter(|cause| !cause.is_waivable);
        return Err(cause.unwrap_or(Fault::Malformed.at(0)));
    }
    let mut refusals = Vec::new();
    for depth in 1..=top {
        let checked = check_issuer(chain[depth], parsed[depth], depth, depth == top, now_s);
        if let Err(fault) = checked.and_then(|()| chain[depth].check_purpose(peer)) {
            refusals.push(fault.at(depth).waivable_if(depth == top));
        }
        let names = chain[..depth].iter().map(|below| &*below.names);
        if let Err(fault) = chain[depth].constraints.check(names) {
            refusals.push(fault.at(depth));
        }
    }
    refusals.extend(report.errors.iter().filter_map(judge));
    match refusals
        .into_iter()
        .min_by_key(|refusal| refusal.is_waivable)
    {
        Some(refusal) if refusal.depth == top => Err(refusal.of_trusted(parsed[top])),
        Some(refusal) => Err(refusal),
        None => Ok(()),
    }
}

fn check_issuer(
    issuer: &Certificate<'_>,
    parsed: &X509,
    depth: usize,
    is_trusted: bool,
    now_s: u64,
) -> Result<(), Fault> {
    let is_authority = issuer.is_ca || (is_trusted && issuer.predates_extensions());
    match parsed.pathlen() {
        // For a trusted issuer, OpenSSL is content with a key usage or a Netscape extension.
        _ if !is_authority => Err(Fault::NotAuthority),
        // OpenSSL does not count an intermediate that has the name of its issuer.
        Some(most) if depth - 1 > most as usize => Err(Fault::PathLength(most)),
        _ => issuer.check_alone(now_s),
    }
}

/// Returns `None` for an OpenSSL error about something that Go accepts.
fn classify_error(
    complaint: VerifyError,
    chain: &[&Certificate<'_>],
    parsed: &[&X509],
    peer: Peer,
) -> Option<Refusal> {
    let top = chain.len() - 1;
    let depth = complaint.depth.min(top);
    let other = Fault::Other(complaint.error.error_string()).at(depth);
    let usage = parsed[depth].key_usage();
    let may_not_sign = usage
        .is_some_and(|usage| !usage.is_empty() && !usage.contains(X509KeyUsage::KEY_CERT_SIGN));
    Some(match complaint.error.as_raw() {
        ffi::X509_V_ERR_CERT_SIGNATURE_FAILURE => Fault::BadSignature.at(depth),
        ffi::X509_V_ERR_NO_EXPLICIT_POLICY => Fault::Policy.at(0),
        ffi::X509_V_ERR_INVALID_CA if depth == top && chain[top].predates_extensions() => {
            return None;
        }
        ffi::X509_V_ERR_INVALID_CA | ffi::X509_V_ERR_KEYUSAGE_NO_CERTSIGN if may_not_sign => {
            Fault::KeyUsage.at(depth).waivable_if(true)
        }
        // `constraints` has the last word on the names that can identify a server.
        ffi::X509_V_ERR_PERMITTED_VIOLATION
        | ffi::X509_V_ERR_EXCLUDED_VIOLATION
        | ffi::X509_V_ERR_SUBTREE_MINMAX
        | ffi::X509_V_ERR_UNSUPPORTED_CONSTRAINT_TYPE
        | ffi::X509_V_ERR_UNSUPPORTED_NAME_SYNTAX => {
            // A client is also known by its subject, email addresses and URIs.
            if peer == Peer::Client {
                return Some(Fault::OtherName.at(depth));
            }
            let mut above = chain[depth + 1..].iter();
            if above.any(|issuer| issuer.constraints.has_optional_kinds()) {
                return None;
            }
            Fault::OtherName.at(depth).waivable_if(true)
        }
        // Go does not know the address blocks of RFC 3779.
        ffi::X509_V_ERR_UNNESTED_RESOURCE => return None,
        _ => other.waivable_if(depth == top),
    })
}
