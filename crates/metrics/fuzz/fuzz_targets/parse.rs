//! Feeds arbitrary text to the parsers of files, headers and labels. Run it with `cargo fuzz run parse` in
//! `crates/metrics`.
#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|text: &str| {
    wharfie_metrics::hostile::check(text);
});
