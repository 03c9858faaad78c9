//! See [`fuzz::manager::kafka`].
#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    fuzz::manager::kafka(input);
});
