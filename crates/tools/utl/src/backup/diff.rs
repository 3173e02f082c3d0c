//! `backup diff`: prints what changed between two times or revisions.

use ferrite_backup::Storage;
use ferrite_backup::view::{self, Selection};
use ferrite_cli::flags::ParsedFlags;

use super::{history, print, report_damage, time};
use crate::error::Failure;
use crate::printer::parse_format;

pub(super) async fn run(storage: Storage, values: &ParsedFlags) -> Result<(), Failure> {
    let form = parse_format(&values.text("write-out"))?;
    let (from, to) = (time(&values.text("from"))?, time(&values.text("to"))?);
    let selection = Selection::Prefix(values.text("prefix").into());
    let mut history = history(storage, values).await?;
    let from = history.choose(from).await?;
    let to = history.choose(to).await?;
    let earlier = view::keys_at(&mut history, &from, &selection).await?;
    let later = view::keys_at(&mut history, &to, &selection).await?;
    report_damage(&history);
    print::differences(form, &view::differences(&earlier, &later))
}
