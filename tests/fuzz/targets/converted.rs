//! Fuzzes the conversion of text to native histograms and start timestamps: recognised lines must
//! give what parsed ones give.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| ringscrape_scrape::fuzz::converted(data));
