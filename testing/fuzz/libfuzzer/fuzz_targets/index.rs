#![no_main]
libfuzzer_sys::fuzz_target!(|data: &[u8]| ferrite_fuzz_guided::run("index", data));
