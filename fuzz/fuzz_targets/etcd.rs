//! See [`fuzz::manager::etcd`].
#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    fuzz::manager::etcd(input);
});
