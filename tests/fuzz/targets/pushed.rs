//! Fuzzes the decoders of pushed remote write 1.0 and 2.0; they must give records that a WAL takes.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| ringscrape_push::fuzz::request(data));
