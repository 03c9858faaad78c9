//! See [`fuzz::text::http_json`].
#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    fuzz::text::http_json(input);
});
