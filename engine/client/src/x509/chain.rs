//! Searches for a valid chain from a server's certificate to a trusted one.

use super::certificate::Certificate;
use super::policies;
use super::refusal::{Fault, Refusal};
use crate::rustls::pki_types::CertificateDer;
use std::collections::HashMap;

/// The most issuers that one search tries, as in Go. It also bounds the length of a chain.
const CANDIDATES_MAX: usize = 100;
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
            let read = block.as_ref().and_then(|der| Certificate::read(der).ok());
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
        let own = Certificate::read(der).map_err(|fault| fault.at(0))?;
        own.check_alone(now_s).map_err(|fault| fault.at(0))?;
        let is_trusted = self.named(own.subject()).iter().any(|root| **root == *der);
        let sent = sent.iter().filter_map(|der| Certificate::read(der).ok());
        let sent: Vec<_> = sent.collect();
        let mut search = Search {
            roots: self,
            now_s,
            candidates: 0,
            comparisons: 0,
        };
        match is_trusted {
            true => search.check_chain(&[&own])?,
            false => search.extend(&[&own], &sent)?,
        }
        Ok(own)
    }
}

struct Search<'a> {
    roots: &'a Roots,
    now_s: u64,
    candidates: usize,
    comparisons: usize,
}

impl<'a> Search<'a> {
    /// Completes `chain`, which begins with the server's certificate and is not empty.
    fn extend(
        &mut self,
        chain: &[&Certificate<'a>],
        sent: &[Certificate<'a>],
    ) -> Result<(), Refusal> {
        let depth = chain.len() - 1;
        let name = chain[depth].issuer();
        let roots = self.roots.named(name).iter();
        let roots: Vec<_> = roots
            .filter_map(|der| Certificate::read(der).ok())
            .collect();
        let others = sent.iter().filter(|other| other.subject() == name);
        let candidates = roots.iter().map(|root| (root, true));
        let mut refusals = Vec::new();
        for (issuer, is_root) in candidates.chain(others.map(|other| (other, false))) {
            if chain.iter().any(|known| known.is_like(issuer)) {
                continue;
            }
            self.candidates += 1;
            if self.candidates > CANDIDATES_MAX {
                return Err(Fault::TooComplex.at(0));
            }
            let longer = [chain, &[issuer]].concat();
            let result = self.check_issuer(chain, issuer, is_root);
            match result.and_then(|()| match is_root {
                true => self.check_chain(&longer),
                false => self.extend(&longer, sent),
            }) {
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

    /// Checks that `issuer` has signed the last certificate of `chain`, and may do so.
    fn check_issuer(
        &self,
        chain: &[&Certificate<'a>],
        issuer: &Certificate<'a>,
        is_root: bool,
    ) -> Result<(), Refusal> {
        let (depth, below) = (chain.len(), chain.len() - 1);
        let key = issuer.key().map_err(|fault| fault.at(depth))?;
        let signed = chain[below].check_signature(key);
        signed.map_err(|fault| fault.at(below))?;
        let is_authority = issuer.is_ca || (is_root && issuer.predates_extensions());
        let result = match issuer.path_length {
            _ if !is_authority => Err(Fault::NotAuthority),
            _ if !issuer.may_sign_certificates => Err(Fault::KeyUsage),
            Some(most) if below as u64 > most => Err(Fault::PathLength(most)),
            _ => issuer.check_alone(self.now_s),
        };
        result.map_err(|fault| fault.at(depth))
    }

    /// Makes the checks that need the whole chain, which ends with a trusted certificate.
    fn check_chain(&mut self, chain: &[&Certificate<'a>]) -> Result<(), Refusal> {
        for (depth, certificate) in chain.iter().enumerate() {
            if !certificate.is_for_servers {
                return Err(Fault::ExtendedKeyUsage.at(depth));
            }
            let constraints = &certificate.constraints;
            if constraints.count() == 0 {
                continue;
            }
            for name in chain[..depth].iter().flat_map(|below| &below.names) {
                self.comparisons += constraints.count();
                if self.comparisons > COMPARISONS_MAX {
                    return Err(Fault::TooComplex.at(0));
                }
                constraints.check(*name).map_err(|fault| fault.at(depth))?;
            }
        }
        let below_root = chain.iter().rev().skip(1);
        match policies::are_valid(below_root.map(|certificate| &certificate.policies)) {
            true => Ok(()),
            false => Err(Fault::Policy.at(0)),
        }
    }
}
