//! Feeds random bytes to the reader of the Engine's record of a layer.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| wharfie_host::layers::decode_for_fuzzing(bytes));
