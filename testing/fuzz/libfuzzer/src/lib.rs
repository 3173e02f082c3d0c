//! The targets of `ferrite-fuzz` under libFuzzer, which selects inputs by the code that they reach. `docs/contribute/testing.md`
//! has the command.

/// Runs one input. A panic is a failure.
pub fn run(name: &str, data: &[u8]) {
    let target = ferrite_fuzz::target(name).expect("the crate has it");
    if data.len() <= target.len_max {
        (target.run)(data);
        ferrite_fuzz::take_features();
    }
}
