//! See [`fuzz::manager::http2`].
#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    fuzz::manager::http2(input);
});
