//! The process' memory budget: its limit, what is in use, and what running scrapes have claimed.
//!
//! What is in use is the resident memory as the kernel counts it, so series, labels, targets,
//! unsent records and the allocator's overhead are all part of it. A scrape that will need much
//! claims it before it allocates (`Claim`), and `ledger` decides who fails if the claims do not
//! fit. Small scrapes, and those whose series are known, never get here.

mod ledger;
mod limit;

pub(crate) use ledger::Owner;
pub use limit::{Limit, Source};

use ledger::Ledger;
use nix::errno::Errno;
use nix::unistd::{SysconfVar, sysconf};
use ringscrape_scrape::Need;
use std::cell::Cell;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{LazyLock, Mutex, MutexGuard, OnceLock, PoisonError};

/// What to do when the budget is short.
pub const REMEDY: &str = "give the process more memory (the container's limit, or --memory.limit)";
/// A claim is granted for this share more than it asks for, so that it asks rarely.
const AHEAD_ONE_IN: u64 = 8;

/// The limit of `--memory.limit`.
static GIVEN_BYTES: OnceLock<u64> = OnceLock::new();
static LEDGER: LazyLock<Mutex<Ledger>> = LazyLock::new(|| Mutex::new(Ledger::new(find_limit().0)));
/// A copy of `Ledger::refusals` that shards can watch without the lock.
static REFUSALS: AtomicU64 = AtomicU64::new(0);
static TARGETS_REFUSED: AtomicU64 = AtomicU64::new(0);

/// Sets the limit of the process, instead of finding it. Only the first call counts.
pub fn set_limit(bytes: u64) {
    GIVEN_BYTES.get_or_init(|| bytes);
    refresh_limit();
}

/// Finds the limit again, because that of a container can change while it runs.
pub(crate) fn refresh_limit() {
    if let (limit, true) = find_limit() {
        ledger().limit = limit;
    }
}

/// Returns the limit, and false if it may be wrong because no descriptor was left for a file.
fn find_limit() -> (Limit, bool) {
    // Listing the mounts takes milliseconds on a host with many containers, so do it only once.
    static MOUNTS: OnceLock<String> = OnceLock::new();
    if let Some(&bytes) = GIVEN_BYTES.get() {
        let source = Source::Flag;
        return (Limit { bytes, source }, true);
    }
    let is_sure = Cell::new(true);
    let read = |path: &Path| {
        let text = std::fs::read_to_string(path);
        let code = text.as_ref().err().and_then(std::io::Error::raw_os_error);
        if let Some(Errno::EMFILE | Errno::ENFILE) = code.map(Errno::from_raw) {
            is_sure.set(false);
        }
        text.ok()
    };
    let mounts = MOUNTS.get_or_init(|| {
        // The path of any mount may be invalid UTF-8.
        let all = std::fs::read("/proc/self/mountinfo").unwrap_or_default();
        let all = String::from_utf8_lossy(&all);
        let lines = all.split_inclusive('\n');
        lines.filter(|line| line.contains(" - cgroup")).collect()
    });
    let limit = Limit::find(mounts, &read);
    (limit, is_sure.get() && limit.source != Source::Unknown)
}

fn ledger() -> MutexGuard<'static, Ledger> {
    LEDGER.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The limit of the process.
pub fn limit() -> Limit {
    ledger().limit
}

/// The bytes that running scrapes have claimed.
pub fn claimed_bytes() -> u64 {
    ledger().claimed_bytes()
}

/// The resident memory at which the budget is full.
pub fn full_bytes() -> u64 {
    ledger().room_bytes(0)
}

/// How many more bytes may be taken for good. The buffers of running scrapes count as free.
pub(crate) fn room_bytes() -> u64 {
    let resident_bytes = resident_bytes();
    ledger().room_bytes(resident_bytes)
}

/// How many bytes the new targets of one discovery update may take.
pub fn target_room_bytes() -> u64 {
    let resident_bytes = resident_bytes();
    ledger().target_room_bytes(resident_bytes)
}

/// The number of discovered targets that are left out for lack of memory.
pub fn targets_refused() -> u64 {
    TARGETS_REFUSED.load(Relaxed)
}

/// Sets what `targets_refused` returns.
pub fn set_targets_refused(targets: u64) {
    TARGETS_REFUSED.store(targets, Relaxed);
}

/// Records the size of a shard's largest target, and returns the size from which a target has to
/// fail to make room.
pub(crate) fn fails_from_bytes(shard: usize, largest_bytes: u64) -> u64 {
    ledger().fails_from_bytes(shard, largest_bytes)
}

/// A counter that rises with each claim that is refused.
pub(crate) fn refusals() -> u64 {
    REFUSALS.load(Relaxed)
}

/// The indices of a shard's targets whose running scrapes have to fail.
pub(crate) fn refused_in(shard: usize) -> Vec<usize> {
    ledger().refused_in(shard)
}

/// The resident memory of the process that counts towards the limit, or 0 without `/proc`.
pub fn resident_bytes() -> u64 {
    // The file stays open, so that it can be read when no descriptor is left.
    static STATM: LazyLock<Option<(File, u64)>> = LazyLock::new(|| {
        let page_bytes = sysconf(SysconfVar::PAGE_SIZE).ok()??.unsigned_abs();
        Some((File::open("/proc/self/statm").ok()?, page_bytes))
    });
    let read = |(file, page_bytes): &(File, u64)| {
        let mut buffer = [0; 128];
        let len = file.read_at(&mut buffer, 0).ok()?;
        let statm = str::from_utf8(&buffer[..len]).ok()?;
        Some(limit::counted_pages(statm, GIVEN_BYTES.get().is_some())? * page_bytes)
    };
    STATM.as_ref().and_then(read).unwrap_or(0)
}

/// The memory that one running scrape may use. Dropping it gives the memory back.
#[derive(Debug)]
pub(crate) struct Claim {
    /// Set once the claim is in the ledger.
    owner: Option<Owner>,
    granted_bytes: u64,
    /// See `TargetEntry::usual_bytes`.
    usual_bytes: u64,
    /// The most that was asked for.
    pub(crate) peak_bytes: u64,
    pub(crate) is_refused: bool,
}

impl Claim {
    pub(crate) fn new(usual_bytes: u64) -> Self {
        Self {
            owner: None,
            granted_bytes: 0,
            usual_bytes,
            peak_bytes: 0,
            is_refused: false,
        }
    }

    /// Whether the scrape may have what it needs. Up to `unasked_bytes` are always granted.
    #[inline]
    pub(crate) fn covers(&mut self, need: Need, owner: Owner, unasked_bytes: u64) -> bool {
        self.peak_bytes = self.peak_bytes.max(need.peak_bytes() as u64);
        if self.peak_bytes > self.granted_bytes.max(unasked_bytes) && !self.is_refused {
            self.ask(need, owner, unasked_bytes);
        }
        !self.is_refused
    }

    #[cold]
    fn ask(&mut self, need: Need, owner: Owner, unasked_bytes: u64) {
        self.owner = Some(owner);
        self.granted_bytes = self.peak_bytes + unasked_bytes.max(self.peak_bytes / AHEAD_ONE_IN);
        let resident_bytes = resident_bytes();
        let mut ledger = ledger();
        let now_bytes = need.now_bytes as u64;
        self.is_refused = !match self.peak_bytes <= self.usual_bytes {
            true => ledger.claim_usual(owner, now_bytes, self.granted_bytes, resident_bytes),
            false => ledger.claim(owner, now_bytes, self.granted_bytes, resident_bytes),
        };
        REFUSALS.store(ledger.refusals, Relaxed);
    }

    /// Marks the body as complete. Returns false if the claim has been refused meanwhile; otherwise
    /// it no longer can be.
    pub(crate) fn settle(&mut self) -> bool {
        self.is_refused |= self.owner.is_some_and(|owner| !ledger().settle(owner));
        !self.is_refused
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        if let Some(owner) = self.owner {
            ledger().release(owner);
        }
    }
}
