//! Fuzzes the compressor, whose bodies snap and libzstd must decode to the uncompressed request.
#![no_main]

use ringscrape_remote_write::internal::fuzz;

libfuzzer_sys::fuzz_target!(|data: &[u8]| fuzz::compressor(data));
