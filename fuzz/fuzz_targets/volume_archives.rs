//! See [`fuzz::images::volume_archives`].
#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    fuzz::images::volume_archives(input);
});
