//! `backup list`: lists what can be restored.

use ferrite_backup::Storage;
use ferrite_backup::catalog::Catalog;
use ferrite_cli::flags::ParsedFlags;

use super::print;
use crate::error::Failure;
use crate::printer::parse_format;

pub(super) async fn run(storage: Storage, values: &ParsedFlags) -> Result<(), Failure> {
    let form = parse_format(&values.text("write-out"))?;
    print::list(form, &Catalog::read_existing(&storage).await?)
}
