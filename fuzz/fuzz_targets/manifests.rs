//! See [`fuzz::images::manifests`].
#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    fuzz::images::manifests(input);
});
