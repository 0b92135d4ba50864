//! The process' memory budget: its limit, what is in use, and what running scrapes have claimed.
//!
//! What is in use is the resident memory as the kernel counts it, so series, labels, targets,
//! unsent records and the allocator's overhead are all part of it. A scrape that will need much
//! claims it before it allocates (`Claim`), and `ledger` decides who fails if the claims do not
//! fit. Small scrapes, and those whose series are known, never get here.

mod ledger;
mod limit;

pub(crate) use ledger::ClaimOwner;
pub use limit::{Limit, Source};

use crate::cgroup::{Cgroups, find_in_files};
use ledger::ClaimLedger;
use ringscrape_scrape::MemoryNeed;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

/// What to do when the budget is short.
pub const REMEDY: &str = "give the process more memory (the container's limit, or --memory.limit)";
/// A claim is granted with `1 / HEADROOM_DIVISOR` more than it needs, so that it rarely has to be
/// raised.
const HEADROOM_DIVISOR: u64 = 8;

/// The memory budget of all shards and the control loop.
#[derive(Debug)]
pub struct Budget {
    /// The limit of `--memory.limit`.
    configured_bytes: OnceLock<u64>,
    ledger: Mutex<ClaimLedger>,
    /// A copy of `ClaimLedger::refusals` that shards can watch without the lock.
    refusals: AtomicU64,
    targets_refused: AtomicU64,
    cgroups: Cgroups,
    /// `/proc/self/statm`, and the size of the pages that it counts. The file stays open, so that
    /// it can be read when no descriptor is left.
    statm: Option<(File, u64)>,
}

impl Default for Budget {
    fn default() -> Self {
        let cgroups = Cgroups::mounted();
        let statm = File::open("/proc/self/statm").ok();
        Self {
            configured_bytes: OnceLock::new(),
            ledger: Mutex::new(ClaimLedger::new(find_limit(&cgroups).0)),
            refusals: AtomicU64::new(0),
            targets_refused: AtomicU64::new(0),
            cgroups,
            statm: statm.map(|file| (file, super::heap::page_bytes() as u64)),
        }
    }
}

impl Budget {
    /// Sets the limit of the process, instead of finding it. Only the first call counts.
    pub fn set_limit(&self, bytes: u64) {
        let bytes = *self.configured_bytes.get_or_init(|| bytes);
        let source = Source::Flag;
        self.ledger().limit = Limit { bytes, source };
    }

    /// Finds the limit again, because that of a container can change while it runs.
    pub(crate) fn refresh_limit(&self) {
        if self.configured_bytes.get().is_none()
            && let (limit, true) = find_limit(&self.cgroups)
        {
            self.ledger().limit = limit;
        }
    }

    pub(super) fn ledger(&self) -> MutexGuard<'_, ClaimLedger> {
        self.ledger.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The limit of the process.
    pub fn limit(&self) -> Limit {
        self.ledger().limit
    }

    /// The bytes that running scrapes have claimed.
    pub fn claimed_bytes(&self) -> u64 {
        self.ledger().claimed_bytes()
    }

    /// The resident memory at which the budget is full.
    pub fn full_bytes(&self) -> u64 {
        self.ledger().free_bytes(0)
    }

    /// How many more bytes may be allocated for long-lived data. The buffers of running scrapes
    /// count as free.
    pub(crate) fn free_bytes(&self) -> u64 {
        let resident_bytes = self.resident_bytes();
        self.ledger().free_bytes(resident_bytes)
    }

    /// How many bytes the new targets of one discovery update may take.
    pub fn target_free_bytes(&self) -> u64 {
        let resident_bytes = self.resident_bytes();
        self.ledger().target_free_bytes(resident_bytes)
    }

    /// The number of discovered targets that are left out for lack of memory.
    pub fn targets_refused(&self) -> u64 {
        self.targets_refused.load(Relaxed)
    }

    /// Sets what `targets_refused` returns.
    pub fn set_targets_refused(&self, targets: u64) {
        self.targets_refused.store(targets, Relaxed);
    }

    /// A counter that rises with each claim that is refused.
    pub(crate) fn refusals(&self) -> u64 {
        self.refusals.load(Relaxed)
    }

    /// The resident memory of the process that counts towards the limit, or 0 without `/proc`.
    pub fn resident_bytes(&self) -> u64 {
        let read = |(file, page_bytes): &(File, u64)| {
            let mut buffer = [0; 128];
            let len = file.read_at(&mut buffer, 0).ok()?;
            let statm = str::from_utf8(&buffer[..len]).ok()?;
            Some(limit::counted_pages(statm, self.configured_bytes.get().is_some())? * page_bytes)
        };
        self.statm.as_ref().and_then(read).unwrap_or(0)
    }
}

/// Returns the limit, and false if it may be wrong because no descriptor was left for a file.
fn find_limit(cgroups: &Cgroups) -> (Limit, bool) {
    let (limit, is_sure) = find_in_files(|read| Limit::find(cgroups, read));
    (limit, is_sure && limit.source != Source::Unknown)
}

/// The memory that one running scrape may use. Dropping it gives the memory back.
#[derive(Debug)]
pub(crate) struct MemoryClaim {
    /// Set once the claim is in the ledger.
    owner: Option<(ClaimOwner, Arc<Budget>)>,
    granted_bytes: u64,
    /// See `TargetEntry::usual_bytes`.
    usual_bytes: u64,
    /// The most memory that the scrape has needed so far.
    pub(crate) peak_bytes: u64,
    pub(crate) is_refused: bool,
}

impl MemoryClaim {
    pub(crate) fn new(usual_bytes: u64) -> Self {
        Self {
            owner: None,
            granted_bytes: 0,
            usual_bytes,
            peak_bytes: 0,
            is_refused: false,
        }
    }

    /// Whether the scrape may use the memory that it needs. Up to `unclaimed_bytes_max` are granted
    /// without asking the budget.
    #[inline]
    pub(crate) fn allows(
        &mut self,
        budget: &Arc<Budget>,
        need: MemoryNeed,
        owner: ClaimOwner,
        unclaimed_bytes_max: u64,
    ) -> bool {
        self.peak_bytes = self.peak_bytes.max(need.peak_bytes() as u64);
        if self.peak_bytes > self.granted_bytes.max(unclaimed_bytes_max) && !self.is_refused {
            self.raise(budget, need, owner, unclaimed_bytes_max);
        }
        !self.is_refused
    }

    #[cold]
    fn raise(
        &mut self,
        budget: &Arc<Budget>,
        need: MemoryNeed,
        owner: ClaimOwner,
        unclaimed_bytes_max: u64,
    ) {
        self.owner = Some((owner, budget.clone()));
        self.granted_bytes =
            self.peak_bytes + unclaimed_bytes_max.max(self.peak_bytes / HEADROOM_DIVISOR);
        let resident_bytes = budget.resident_bytes();
        let mut ledger = budget.ledger();
        let now_bytes = need.current_bytes as u64;
        self.is_refused = !match self.peak_bytes <= self.usual_bytes {
            true => ledger.claim_usual(owner, now_bytes, self.granted_bytes, resident_bytes),
            false => ledger.claim(owner, now_bytes, self.granted_bytes, resident_bytes),
        };
        budget.refusals.store(ledger.refusals, Relaxed);
    }

    /// Marks the body as complete, after which the claim cannot be refused. Returns false if it has
    /// been refused already.
    pub(crate) fn commit(&mut self) -> bool {
        if let Some((owner, budget)) = &self.owner {
            self.is_refused |= !budget.ledger().commit(*owner);
        }
        !self.is_refused
    }
}

impl Drop for MemoryClaim {
    fn drop(&mut self) {
        if let Some((owner, budget)) = &self.owner {
            budget.ledger().release(*owner);
        }
    }
}
