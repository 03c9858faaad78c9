//! See [`fuzz::images::layers`].
#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    fuzz::images::layers(input);
});
