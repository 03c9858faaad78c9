//! See [`fuzz::wire::balancer`].
#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    fuzz::wire::balancer(input);
});
