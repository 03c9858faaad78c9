//! See [`fuzz::disk::wal_files`].
#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    fuzz::disk::wal_files(input);
});
