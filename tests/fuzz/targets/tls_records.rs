//! Fuzzes the TLS record layer, which must give out only the data that the server has sent.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| ringscrape_fetch::fuzz::tls_records(data));
