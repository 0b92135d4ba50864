//! Fuzzes the WAL reader, which must not panic or exceed its limits.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| ringscrape_wal::fuzz::reader(data));
