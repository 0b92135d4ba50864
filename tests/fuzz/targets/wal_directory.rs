//! Fuzzes WAL recovery, readers and tools with a directory of arbitrary files; they must not panic.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| ringscrape_wal::fuzz::directory(data));
