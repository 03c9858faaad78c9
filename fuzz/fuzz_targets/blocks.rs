//! See [`fuzz::wire::blocks`].
#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    fuzz::wire::blocks(input);
});
