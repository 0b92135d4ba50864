//! Fuzzes the reading of certificates and the search for a chain, which must not panic.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| ringscrape_client::fuzz::certificates(data));
