//! Records everything that the fetcher delivers, and asserts the order of its calls.

use crate::*;
use std::collections::BTreeMap;

/// Everything that the sink received for one fetch.
#[derive(Debug, Default)]
pub(crate) struct Delivered {
    pub(crate) dialect: Option<Dialect>,
    pub(crate) body: Vec<u8>,
    pub(crate) windows: usize,
    pub(crate) last: bool,
    pub(crate) result: Option<Result<FetchStats, FetchError>>,
}

/// A sink that consumes whole lines.
#[derive(Debug, Default)]
pub(crate) struct Lines {
    /// The current or last fetch of each id.
    pub(crate) given: BTreeMap<u32, Delivered>,
    pub(crate) ended: usize,
    pub(crate) wanted: Vec<(u32, String, u16)>,
    /// The sink leaves up to this many whole lines unconsumed in each call of `window`.
    pub(crate) lines_left: usize,
}

impl Lines {
    /// Removes and returns the data and result of a fetch, which must have ended.
    pub(crate) fn take(&mut self, id: u32) -> (Delivered, Result<FetchStats, FetchError>) {
        let mut given = self.given.remove(&id).expect("a fetch that was started");
        let result = given.result.take().expect("a fetch that has ended");
        (given, result)
    }

    /// Takes the error of a fetch that failed.
    pub(crate) fn error(&mut self, id: u32) -> FetchError {
        self.take(id).1.expect_err("a fetch that failed")
    }
}

impl BodySink for Lines {
    fn head(&mut self, id: u32, dialect: Dialect) -> Result<(), FetchError> {
        let given = self.given.entry(id).or_default();
        assert_eq!((given.dialect, given.windows), (None, 0));
        given.dialect = Some(dialect);
        Ok(())
    }

    fn window(&mut self, id: u32, bytes: &[u8], last: bool) -> Result<usize, FetchError> {
        let given = self.given.entry(id).or_default();
        assert!(given.dialect.is_some() && !given.last && given.result.is_none());
        given.windows += 1;
        if last {
            given.last = true;
            given.body.extend_from_slice(bytes);
            return Ok(0);
        }
        let mut ends: Vec<usize> = memchr::memchr_iter(b'\n', bytes).map(|at| at + 1).collect();
        assert!(!ends.is_empty(), "a window without a line");
        ends.truncate(ends.len() - self.lines_left.min(ends.len()));
        let used = ends.last().copied().unwrap_or(0);
        given.body.extend_from_slice(&bytes[..used]);
        Ok(used)
    }

    fn done(&mut self, id: u32, result: Result<FetchStats, FetchError>) {
        let given = self.given.entry(id).or_default();
        assert!(given.result.is_none(), "ended twice");
        if let Ok(stats) = &result {
            assert!(given.last);
            assert_eq!(stats.body_bytes, given.body.len() as u64);
        }
        given.result = Some(result);
        self.ended += 1;
    }

    fn need_address(&mut self, id: u32, host: &str, port: u16) {
        self.wanted.push((id, host.to_owned(), port));
    }
}
