//! Holds the trusted certificates, and remembers the verdict on each chain that a server has sent.

use super::certificate::Certificate;
use super::chain::{ChainSearch, TrustAnchors};
use super::refusal::Refusal;
use super::{Peer, libcrypto};
use crate::rustls::pki_types::CertificateDer;
use ring::digest::{Context, SHA256, SHA256_OUTPUT_LEN};
use std::collections::HashMap;
use std::ops::Range;
use std::sync::{Mutex, MutexGuard, PoisonError};

/// All verdicts are forgotten when there would be more than this.
const VERDICTS_MAX: usize = 50_000;

type Digest = [u8; SHA256_OUTPUT_LEN];

/// The trusted certificates. OpenSSL parses only those that a chain leads to.
#[derive(Debug, Default)]
pub(crate) struct Roots {
    trusted: TrustAnchors,
    verdicts: Mutex<HashMap<Digest, Verdict>>,
}

#[derive(Debug)]
struct Verdict {
    refusal: Option<Box<Refusal>>,
    valid_s: Range<u64>,
}

impl Roots {
    /// `None` stands for a damaged PEM block.
    pub(crate) fn new(blocks: Vec<Option<CertificateDer<'static>>>) -> Self {
        // OpenSSL sets itself up at its first certificate, which must not happen on a shard.
        if let Some(first) = blocks.iter().flatten().next() {
            let _ = libcrypto::parse_issuer(first);
        }
        Self {
            trusted: TrustAnchors::new(blocks),
            verdicts: Mutex::default(),
        }
    }

    /// Makes new roots vouch for clients instead of servers.
    pub(crate) fn for_clients(mut self) -> Self {
        self.trusted.peer = Peer::Client;
        self
    }

    pub(crate) fn subjects(&self) -> impl Iterator<Item = &[u8]> {
        self.trusted.subjects()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.trusted.is_empty()
    }

    /// Checks all but the server's name. `sent` are the other certificates that the server has
    /// sent, in any order.
    pub(crate) fn verify(
        &self,
        own: &[u8],
        sent: &[CertificateDer<'_>],
        now_s: u64,
    ) -> Result<(), Refusal> {
        let digest = digest(own, sent);
        if let Some(known) = self.verdicts().get(&digest)
            && known.valid_s.contains(&now_s)
        {
            return known.refusal.as_deref().cloned().map_or(Ok(()), Err);
        }
        let own = Certificate::read(own).map_err(|fault| fault.at(0))?;
        let mut search = ChainSearch::new(&self.trusted, now_s);
        let result = search.verify(&own, sent);
        // Anybody can be a client, and must not be able to fill the memory with refusals.
        if self.trusted.peer == Peer::Client && result.is_err() {
            return result;
        }
        let verdict = Verdict {
            refusal: result.clone().err().map(Box::new),
            valid_s: search.verdict_valid_s,
        };
        let mut verdicts = self.verdicts();
        if verdicts.len() == VERDICTS_MAX {
            verdicts.clear();
        }
        verdicts.insert(digest, verdict);
        result
    }

    fn verdicts(&self) -> MutexGuard<'_, HashMap<Digest, Verdict>> {
        self.verdicts.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn digest(own: &[u8], sent: &[CertificateDer<'_>]) -> Digest {
    let mut context = Context::new(&SHA256);
    for der in std::iter::once(own).chain(sent.iter().map(|der| &**der)) {
        context.update(&der.len().to_le_bytes());
        context.update(der);
    }
    let mut digest = Digest::default();
    digest.copy_from_slice(context.finish().as_ref());
    digest
}
