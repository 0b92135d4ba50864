//! Searches for a valid chain from a server's certificate to a trusted one.
//!
//! Chains are built by names alone. Their signatures are then checked from the trusted certificate
//! down, so no key is used that only the server vouches for.

use super::certificate::Certificate;
use super::policies;
use super::refusal::{Fault, Refusal};
use crate::crypto::signature::PublicKey;
use crate::rustls::pki_types::CertificateDer;
use std::collections::HashMap;

/// The most issuers that one search tries.
const CANDIDATES_MAX: usize = 1000;
/// The most signatures that one search checks, as in Go. It also bounds the length of a chain.
const SIGNATURES_MAX: usize = 100;
/// After this many slow signature checks for chains that were refused, a search makes no more.
const WASTED_SLOW_CHECKS_MAX: usize = 4;
/// The most certificates in a chain that webpki, the verifier of rustls, accepts.
const WEBPKI_CHAIN_MAX: usize = 8;
/// The most comparisons of a name with a name constraint in one search.
const COMPARISONS_MAX: usize = 1_000_000;

/// The trusted certificates.
#[derive(Debug, Default)]
pub(crate) struct Roots {
    by_subject: HashMap<Box<[u8]>, Vec<CertificateDer<'static>>>,
    /// How many certificates of the file could not be read.
    damaged: usize,
}

impl Roots {
    /// `None` stands for a damaged PEM block.
    pub(crate) fn new(blocks: Vec<Option<CertificateDer<'static>>>) -> Self {
        let mut roots = Self::default();
        for block in blocks {
            let read = block
                .as_ref()
                .and_then(|der| Certificate::read_trusted(der).ok());
            let subject = read.map(|certificate| Box::from(certificate.subject()));
            match subject.zip(block) {
                Some((subject, der)) => roots.by_subject.entry(subject).or_default().push(der),
                None => roots.damaged += 1,
            }
        }
        roots
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.by_subject.is_empty()
    }

    fn named(&self, subject: &[u8]) -> &[CertificateDer<'static>] {
        self.by_subject.get(subject).map_or(&[], Vec::as_slice)
    }

    /// Checks all but the server's name, and returns the server's certificate. `sent` are the other
    /// certificates that the server has sent, in any order.
    pub(crate) fn verify<'a>(
        &'a self,
        der: &'a [u8],
        sent: &'a [CertificateDer<'a>],
        now_s: u64,
    ) -> Result<Certificate<'a>, Refusal> {
        Search::new(self, now_s).verify(der, sent)
    }
}

struct Search<'a> {
    roots: &'a Roots,
    now_s: u64,
    candidates: usize,
    signatures: usize,
    slow_checks: usize,
    comparisons: usize,
}

impl<'a> Search<'a> {
    fn new(roots: &'a Roots, now_s: u64) -> Self {
        Self {
            roots,
            now_s,
            candidates: 0,
            signatures: 0,
            slow_checks: 0,
            comparisons: 0,
        }
    }

    fn verify(
        &mut self,
        der: &'a [u8],
        sent: &'a [CertificateDer<'a>],
    ) -> Result<Certificate<'a>, Refusal> {
        let own = Certificate::read(der).map_err(|fault| fault.at(0))?;
        own.check_alone(self.now_s).map_err(|fault| fault.at(0))?;
        let mut namesakes = self.roots.named(own.subject()).iter();
        let is_trusted = namesakes.any(|root| **root == *der);
        // Go refuses this, but set-ups that worked with webpki must keep working.
        let has_any_purpose = is_trusted && own.is_ca && own.key().is_ok_and(PublicKey::is_in_ring);
        if !own.is_for_servers && !has_any_purpose {
            return Err(Fault::ExtendedKeyUsage.at(0));
        }
        if !is_trusted {
            let sent = sent.iter().filter_map(|der| Certificate::read(der).ok());
            self.extend(&[&own], &sent.collect::<Vec<_>>())?;
        }
        Ok(own)
    }

    /// Completes `chain`, which begins with the server's certificate and is not empty.
    fn extend(
        &mut self,
        chain: &[&Certificate<'a>],
        sent: &[Certificate<'a>],
    ) -> Result<(), Refusal> {
        let (own, last) = (chain[0], chain[chain.len() - 1]);
        let roots = self.roots.named(last.issuer()).iter();
        let roots: Vec<_> = roots
            .filter_map(|der| Certificate::read_trusted(der).ok())
            .collect();
        let others = sent.iter().filter(|other| other.subject() == last.issuer());
        let mut candidates: Vec<_> = roots.iter().map(|root| (root, true)).collect();
        candidates.extend(others.map(|other| (other, false)));
        candidates.sort_by_key(|(issuer, _)| match last.issuer_key_id.zip(issuer.key_id) {
            Some((wanted, id)) if wanted == id => 0,
            None => 1,
            Some(_) => 2,
        });
        let mut refusals = Vec::new();
        for (issuer, is_root) in candidates {
            self.candidates += 1;
            if self.candidates > CANDIDATES_MAX || chain.len() > SIGNATURES_MAX {
                return Err(Fault::TooComplex.at(0));
            }
            let is_loop = match is_root {
                // The old certificate of a server vouches for one that is renewed with its key.
                true => own.is_ca && own.is_like(issuer),
                false => chain.iter().any(|known| known.is_like(issuer)),
            };
            if is_loop {
                continue;
            }
            let longer = [chain, &[issuer]].concat();
            let result = match is_root {
                true => self.check_chain(&longer),
                false => self.extend(&longer, sent),
            };
            match result {
                Ok(()) => return Ok(()),
                Err(refusal) => refusals.push(refusal),
            }
        }
        // A candidate with the right key says more than one that only has the right name.
        let best = refusals
            .into_iter()
            .min_by_key(|refusal| match refusal.fault {
                Fault::UnknownIssuer { .. } => 2,
                Fault::BadSignature => 1,
                _ => 0,
            });
        let damaged = self.roots.damaged;
        Err(best.unwrap_or(Fault::UnknownIssuer { damaged }.at(0)))
    }

    /// Checks a chain that ends with a trusted issuer. That is a trust anchor (RFC 5280, section
    /// 6.1.1): only its subject, key and name constraints count.
    fn check_chain(&mut self, chain: &[&Certificate<'a>]) -> Result<(), Refusal> {
        let allows_slow = self.slow_checks < WASTED_SLOW_CHECKS_MAX;
        // webpki ignores key usage, and set-ups that worked with it must keep working.
        let needs_key_usage = !suits_webpki(chain);
        for depth in (0..chain.len() - 1).rev() {
            let (certificate, above) = (chain[depth], depth + 1);
            let key = chain[above].key().map_err(|fault| fault.at(above))?;
            let algorithm = certificate.algorithm().map_err(|fault| fault.at(depth))?;
            let is_slow = key.is_slow(algorithm);
            if self.signatures == SIGNATURES_MAX || (is_slow && !allows_slow) {
                return Err(Fault::TooComplex.at(0));
            }
            self.signatures += 1;
            self.slow_checks += usize::from(is_slow);
            let signed = certificate.check_signature(key);
            signed.map_err(|fault| fault.at(depth))?;
            let result = match certificate.path_length {
                _ if depth == 0 => Ok(()),
                _ if !certificate.is_ca => Err(Fault::NotAuthority),
                _ if needs_key_usage && !certificate.may_sign_certificates => Err(Fault::KeyUsage),
                Some(most) if depth as u64 - 1 > most => Err(Fault::PathLength(most)),
                _ if !certificate.is_for_servers => Err(Fault::ExtendedKeyUsage),
                _ => certificate.check_alone(self.now_s),
            };
            result.map_err(|fault| fault.at(depth))?;
        }
        self.check_names(chain)?;
        let below_root = chain.iter().rev().skip(1);
        match policies::are_valid(below_root.map(|certificate| &certificate.policies)) {
            true => Ok(()),
            false => Err(Fault::Policy.at(0)),
        }
    }

    /// Checks the names of each certificate against the constraints of those above it.
    fn check_names(&mut self, chain: &[&Certificate<'a>]) -> Result<(), Refusal> {
        for (depth, certificate) in chain.iter().enumerate() {
            let constraints = &certificate.constraints;
            for below in &chain[..depth] {
                let checked = constraints.check_other_kinds(below.other_names);
                checked.map_err(|fault| fault.at(depth))?;
                if constraints.count() == 0 {
                    continue;
                }
                for name in &below.names {
                    self.comparisons += constraints.count();
                    if self.comparisons > COMPARISONS_MAX {
                        return Err(Fault::TooComplex.at(0));
                    }
                    constraints.check(*name).map_err(|fault| fault.at(depth))?;
                }
            }
        }
        Ok(())
    }
}

/// Whether webpki supports the length, the keys and the signatures of `chain`, and its first
/// certificate as that of a server.
fn suits_webpki(chain: &[&Certificate<'_>]) -> bool {
    let is_known = |pair: &[&Certificate<'_>]| match (pair[0].algorithm(), pair[1].key()) {
        (Ok(algorithm), Ok(key)) => key.is_in_ring() && !key.is_slow(algorithm),
        _ => false,
    };
    chain.len() <= WEBPKI_CHAIN_MAX
        && !chain[0].is_ca
        && chain[0].key().is_ok_and(PublicKey::is_in_ring)
        && chain.windows(2).all(is_known)
}

#[cfg(test)]
mod tests;
