//! Fuzzes the compressor, whose bodies snap and libzstd must decode to the uncompressed request.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| ringscrape_remote_write::fuzz::compressor(data));
