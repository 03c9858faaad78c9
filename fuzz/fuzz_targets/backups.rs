//! See [`fuzz::disk::backups`].
#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    fuzz::disk::backups(input);
});
