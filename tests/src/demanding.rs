//! Lets the tests that need a core for seconds at a time take turns, across all test processes.
//!
//! Two of them together make each other's scrapes late on a slow machine.

use std::os::unix::net::UnixDatagram;
use std::time::Duration;

use crate::{net, wait};

/// Several times what all demanding tests take together.
const LIMIT: Duration = Duration::from_mins(20);

/// No other demanding test runs until this is dropped or the process ends.
#[derive(Debug)]
#[must_use]
pub struct Turn {
    _claim: UnixDatagram,
}

/// Waits for the calling test's turn. Call it before starting processes or taking other locks.
///
/// # Panics
/// If the turn does not come in time.
pub fn turn() -> Turn {
    let claim = || net::claim("demanding");
    let _claim = wait::until_some("no other demanding test runs", LIMIT, claim);
    Turn { _claim }
}
