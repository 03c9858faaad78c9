//! See [`fuzz::disk::segments`].
#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    fuzz::disk::segments(input);
});
