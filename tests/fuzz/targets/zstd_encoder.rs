//! Fuzzes the zstd encoder, whose frames libzstd must decode to the bytes that were written.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| ringscrape_remote_write::fuzz::zstd_encoder(data));
