//! See [`fuzz::text::config`].
#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    fuzz::text::config(input);
});
