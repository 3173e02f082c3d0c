//! `backup accept`: records that a series has the right data, although it does not descend from the earlier ones.

use ferrite_backup::{Storage, acceptance};
use ferrite_cli::console;
use ferrite_cli::flags::ParsedFlags;

use crate::error::Failure;

pub(super) async fn run(storage: Storage, values: &ParsedFlags) -> Result<(), Failure> {
    let number = values.uint("series");
    acceptance::accept(&storage, number).await?;
    console::line(&format!(
        "series {number} is accepted; earlier series expire after --keep"
    ));
    Ok(())
}
