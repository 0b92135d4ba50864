//! Defines the limits on a fetcher's work and memory, and its report of memory use.

/// Limits on a fetcher's concurrency and memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FetcherLimits {
    /// The maximum number of responses read concurrently. Each may hold a gzip decoder state of
    /// about 50 KB, and 64 KiB of unprocessed bytes. Further responses wait in the kernel's
    /// buffers. Default 1024.
    pub responses_max: usize,
    /// Longest line, or run of comments before a sample, that is carried over from one receive
    /// buffer to the next; default 4 MiB.
    pub line_bytes_max: usize,
    /// The limit on the total size of the incomplete lines that all bodies keep between reads.
    /// Default 64 MiB.
    pub carry_bytes_max: usize,
    /// The maximum number of open connections. At the limit, an idle connection is closed for each
    /// new one. Default: unlimited.
    pub connections_max: usize,
    /// How many bytes one call of [`super::Fetcher::poll`] may read and write. A call may exceed
    /// this by one buffer, or by one gzip body that is decompressed in a single call. Default 256
    /// KiB, well under 500 us of work.
    pub poll_bytes_max: usize,
    /// A gzip body up to this uncompressed size is inflated in one call, which is faster. 0 turns
    /// that off. Default 1 MiB.
    pub whole_body_bytes_max: usize,
    /// The limit on compressed bytes buffered for one-shot inflation, over all bodies. Beyond it,
    /// bodies are inflated as they arrive. Default 16 MiB.
    pub collected_bytes_max: usize,
    /// The maximum number of concurrent TLS and proxy handshakes, not counting those older than
    /// half a second. Further connections wait. Default 512.
    pub handshakes_max: usize,
}

impl Default for FetcherLimits {
    fn default() -> FetcherLimits {
        FetcherLimits {
            responses_max: 1024,
            line_bytes_max: 4 << 20,
            carry_bytes_max: 64 << 20,
            connections_max: usize::MAX,
            poll_bytes_max: 256 << 10,
            whole_body_bytes_max: 1 << 20,
            collected_bytes_max: 16 << 20,
            handshakes_max: 512,
        }
    }
}

/// A fetcher's memory use in bytes, excluding kernel memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct MemoryUse {
    /// The table of targets and their connections, plus the state of fetches in flight.
    pub connections_bytes: usize,
    /// Memory held by bodies in flight: incomplete lines, compressed bytes and gzip decoder states.
    pub bodies_bytes: usize,
    /// Scratch space, receive buffers, and the buffers and gzip decoder states that are kept for
    /// reuse.
    pub pooled_bytes: usize,
}
