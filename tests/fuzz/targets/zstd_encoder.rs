//! Fuzzes the zstd encoder, whose frames libzstd must decode to the bytes that were written.
#![no_main]

use ringscrape_remote_write::internal::fuzz;

libfuzzer_sys::fuzz_target!(|data: &[u8]| fuzz::zstd_encoder(data));
