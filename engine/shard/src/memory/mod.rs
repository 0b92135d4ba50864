//! Keeps the process within its memory limit, and returns freed memory to the operating system.

pub(crate) mod account;
pub(crate) mod budget;
pub(crate) mod heap;

pub use heap::{give_large_back, heap_bytes, trim};
