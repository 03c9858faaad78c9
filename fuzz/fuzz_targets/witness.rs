//! See [`fuzz::witness::witness`].
#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    fuzz::witness::witness(input);
});
