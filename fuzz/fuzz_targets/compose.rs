//! See [`fuzz::text::compose`].
#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    fuzz::text::compose(input);
});
