//! See [`fuzz::traffic::tunnels`].
#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    fuzz::traffic::tunnels(input);
});
