//! See [`fuzz::wire::dns`].
#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    fuzz::wire::dns(input);
});
