//! Fuzzes the protobuf parser with whole and chunked input; it must not panic.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| ringscrape_scrape::fuzz::protobuf(data));
