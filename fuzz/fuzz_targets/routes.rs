//! See [`fuzz::traffic::routes`].
#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    fuzz::traffic::routes(input);
});
