//! See [`fuzz::wire::peer`].
#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    fuzz::wire::peer(input);
});
