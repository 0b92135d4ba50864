//! Builds candidate chains from a server's certificate to a trusted one by matching issuer and
//! subject names, until one is valid.

use super::certificate::Certificate;
use super::refusal::{Fault, Refusal};
use super::{Peer, rules};
use crate::crypto::signature::PublicKey;
use crate::rustls::pki_types::CertificateDer;
use std::collections::HashMap;
use std::ops::Range;

/// The most issuers that one search tries.
const CANDIDATES_MAX: usize = 1000;
/// The most signatures in the chains that one search proposes. Go checks as many.
const SIGNATURES_MAX: usize = 100;

/// The certificates at which a chain may end.
#[derive(Debug, Default)]
pub(super) struct TrustAnchors {
    by_subject: HashMap<Box<[u8]>, Vec<CertificateDer<'static>>>,
    /// How many certificates of the file could not be read.
    damaged: usize,
    /// Whether these certificates are trusted for servers or for clients.
    pub(super) peer: Peer,
}

impl TrustAnchors {
    /// `None` stands for a damaged PEM block.
    pub(super) fn new(blocks: Vec<Option<CertificateDer<'static>>>) -> Self {
        let mut roots = Self::default();
        for block in blocks {
            let read = block
                .as_ref()
                .and_then(|der| Certificate::read_trusted(der).ok());
            let subject = read.map(|certificate| Box::from(certificate.subject()));
            match subject.zip(block) {
                Some((subject, der)) => {
                    let namesakes = roots.by_subject.entry(subject).or_default();
                    if !namesakes.contains(&der) {
                        namesakes.push(der);
                    }
                }
                None => roots.damaged += 1,
            }
        }
        roots
    }

    pub(super) fn is_empty(&self) -> bool {
        self.by_subject.is_empty()
    }

    pub(super) fn subjects(&self) -> impl Iterator<Item = &[u8]> {
        self.by_subject.keys().map(|subject| &**subject)
    }

    fn with_subject(&self, subject: &[u8]) -> &[CertificateDer<'static>] {
        self.by_subject.get(subject).map_or(&[], Vec::as_slice)
    }
}

pub(super) struct ChainSearch<'a> {
    roots: &'a TrustAnchors,
    now_s: u64,
    /// The time around `now_s` in which no certificate that was tried becomes valid or expires.
    pub(super) verdict_valid_s: Range<u64>,
    candidates: usize,
    signatures: usize,
}

impl<'a> ChainSearch<'a> {
    pub(super) fn new(roots: &'a TrustAnchors, now_s: u64) -> Self {
        Self {
            roots,
            now_s,
            verdict_valid_s: 0..u64::MAX,
            candidates: 0,
            signatures: 0,
        }
    }

    pub(super) fn verify(
        &mut self,
        own: &Certificate<'a>,
        sent: &'a [CertificateDer<'a>],
    ) -> Result<(), Refusal> {
        self.note_dates(own);
        own.check_alone(self.now_s).map_err(|fault| fault.at(0))?;
        let mut namesakes = self.roots.with_subject(own.subject()).iter();
        let is_trusted = namesakes.any(|root| **root == *own.der);
        // Go refuses this, but set-ups that worked with webpki must keep working.
        let has_any_purpose =
            is_trusted && own.is_ca && own.key().is_ok_and(PublicKey::is_supported_by_ring);
        if self.roots.peer == Peer::Client || !has_any_purpose {
            own.check_purpose(self.roots.peer)
                .map_err(|fault| fault.at(0))?;
        }
        if !is_trusted {
            let sent = sent.iter().filter_map(|der| Certificate::read(der).ok());
            self.extend(&[own], &sent.collect::<Vec<_>>())?;
        }
        Ok(())
    }

    /// Completes `chain`, which begins with the server's certificate and is not empty.
    fn extend(
        &mut self,
        chain: &[&Certificate<'a>],
        sent: &[Certificate<'a>],
    ) -> Result<(), Refusal> {
        let own = chain[0];
        let last = chain[chain.len() - 1];
        let roots = self.roots.with_subject(last.issuer()).iter();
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
                // A server's old self-signed certificate counts as the issuer of a renewed one with
                // the same key.
                true => own.is_ca && own.has_same_subject_and_key(issuer),
                false => chain
                    .iter()
                    .any(|known| known.has_same_subject_and_key(issuer)),
            };
            if is_loop {
                continue;
            }
            self.note_dates(issuer);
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
        // Prefer the error of a candidate with the right key, which is more informative than that
        // of one with only the right name.
        let best = refusals
            .into_iter()
            .min_by_key(|refusal| match refusal.fault {
                Fault::UnknownIssuer { .. } => 3,
                Fault::BadSignature => 2,
                _ => u8::from(!refusal.is_waivable),
            });
        let damaged = self.roots.damaged;
        Err(best.unwrap_or(Fault::UnknownIssuer { damaged }.at(0)))
    }

    fn check_chain(&mut self, chain: &[&Certificate<'a>]) -> Result<(), Refusal> {
        let signatures = self.signatures + chain.len() - 1;
        if signatures > SIGNATURES_MAX {
            return Err(Fault::TooComplex.at(0));
        }
        self.signatures = signatures;
        rules::check(chain, self.roots.peer, self.now_s)
    }

    fn note_dates(&mut self, certificate: &Certificate<'_>) {
        let Range { start, end } = certificate.validity_s().unwrap_or_default();
        for change_s in [start, end] {
            match change_s <= self.now_s {
                true => self.verdict_valid_s.start = self.verdict_valid_s.start.max(change_s),
                false => self.verdict_valid_s.end = self.verdict_valid_s.end.min(change_s),
            }
        }
    }
}

#[cfg(test)]
mod tests;
