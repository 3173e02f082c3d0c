//! `backup undo`: restores keys of a running cluster to an earlier state.

use ferrite_backup::Storage;
use ferrite_backup::history::Target;
use ferrite_backup::undo::{self, Step};
use ferrite_backup::view::{self, Selection};
use ferrite_cli::flags::ParsedFlags;
use ferrite_cli::{console, go_text};

use super::{bad, connect, history, report_damage, target};
use crate::error::{ERROR, Failure};

pub(super) async fn run(storage: Storage, values: &ParsedFlags) -> Result<(), Failure> {
    let target = target(values)?;
    if target == Target::Latest {
        return Err(bad("set --at or --revision: the moment to go back to"));
    }
    let selection = Selection::Prefix(values.text("prefix").into());
    let mut history = history(storage, values).await?;
    let chosen = history.choose(target).await?;
    let client = connect::client(values).await?;
    let earlier = view::keys_at(&mut history, &chosen, &selection).await?;
    report_damage(&history);
    let present = undo::present(&client, &selection).await?;
    let differences = view::differences(&earlier, &present.keys);
    let (steps, ended) = undo::plan(&client, differences).await?;
    for step in &steps {
        let key = go_text::quote(step.key());
        console::line(&match (step, present.keys.get(step.key())) {
            (Step::Put(kv), None) => format!("create {key} {}", go_text::quote(&kv.value)),
            (Step::Put(kv), Some(now)) => format!(
                "put    {key} {} instead of {}",
                go_text::quote(&kv.value),
                go_text::quote(&now.value)
            ),
            (Step::Delete(_), _) => format!("delete {key}"),
        });
    }
    for key in ended {
        let key = go_text::quote(&key);
        console::line(&format!("skip   {key}: its lease has ended"));
    }
    if steps.is_empty() {
        console::line(&format!(
            "nothing to put back: the keys are as at revision {}",
            chosen.revision
        ));
        return Ok(());
    }
    if !values.bool("yes") && !confirm(steps.len()) {
        console::line("nothing was changed; --yes makes these changes");
        return Ok(());
    }
    let outcome = undo::apply(&client, &present, &steps).await?;
    console::line(&format!(
        "{} key(s) are as at revision {}",
        outcome.done, chosen.revision
    ));
    if outcome.skipped.is_empty() {
        return Ok(());
    }
    let skipped: Vec<String> = outcome
        .skipped
        .iter()
        .map(|key| go_text::quote(key))
        .collect();
    Err(Failure::new(
        ERROR,
        format!(
            "{} key(s) were written meanwhile and are unchanged: {}",
            skipped.len(),
            skipped.join(", ")
        ),
    ))
}

/// Asks the user to confirm the changes. Without a terminal, they are not confirmed.
fn confirm(count: usize) -> bool {
    use std::io::IsTerminal;
    if !std::io::stdin().is_terminal() {
        return false;
    }
    console::err(&format!(
        "Make {count} change(s) in the running cluster? [y/N]"
    ));
    let mut answer = String::new();
    let read = std::io::stdin().read_line(&mut answer);
    read.is_ok() && matches!(answer.trim(), "y" | "Y" | "yes")
}
