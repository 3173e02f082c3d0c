//! `backup undo`: restores keys of a running cluster to an earlier state.

use std::io::{BufRead, IsTerminal};
use std::time::Duration;

use bytes::Bytes;
use ferrite_backup::history::{Chosen, History, Target};
use ferrite_backup::scope::{Scope, Selector};
use ferrite_backup::undo::{self, Plan};
use ferrite_backup::{Moment, Storage, view};
use ferrite_cli::flags::ParsedFlags;
use ferrite_cli::{console, go_text};
use ferrite_client::Client;

use super::preview::{self, Counts};
use super::{bad, connect, history, report_damage, target};
use crate::error::{ERROR, Failure};

pub(super) async fn run(storage: Storage, values: &ParsedFlags) -> Result<(), Failure> {
    let scope = scope(values)?;
    let target = target(values)?;
    if target == Target::Latest && values.text("at").is_empty() {
        return Err(bad("set --at or --revision: the moment to go back to"));
    }
    let mut history = history(storage, values).await?;
    let chosen = history.choose(target).await?;
    let client = connect::client(values).await?;
    let (earlier, arrived) = view::keys_where(&mut history, &chosen, |key| scope.has(key)).await?;
    report_damage(&history);
    let present = undo::present(&client, &scope).await?;
    if !values.bool("other-cluster")
        && let Some(evidence) = undo::mismatch(&client, &scope, &chosen, &earlier, &present).await?
    {
        let message = format!(
            "the endpoints belong to another cluster than the backup: {evidence}. Nothing was changed; --other-cluster allows this"
        );
        return Err(Failure::new(ERROR, message));
    }
    let only_missing = values.bool("only-missing");
    let plan = undo::plan(&client, &earlier, &present.keys, only_missing).await?;

    let revision = chosen.revision;
    let at = match target {
        Target::At(at) => Some(at),
        _ => arrived.or_else(|| snapshot_time(&history, &chosen)),
    };
    let moment = describe_moment(at, revision);
    console::line(&format!("going back to {moment}"));
    preview::print(&plan, values.bool("show-values"));
    if earlier.is_empty() && present.keys.is_empty() {
        return Err(Failure::new(ERROR, no_keys(values)));
    }
    if plan.steps.is_empty() {
        let reason = if !plan.expired.is_empty() {
            "the other keys need no change".to_owned()
        } else if only_missing {
            format!("no key of revision {revision} is missing")
        } else {
            format!("the keys are as at revision {revision}")
        };
        console::line(&format!("nothing to put back: {reason}"));
        return fail_with(skipped(&plan));
    }
    if !values.bool("yes") && !confirm(&moment, Counts::of(&plan.steps)) {
        console::line("nothing was changed; --yes makes these changes");
        return Ok(());
    }
    let wait = values.duration("check-after");
    apply(&client, &scope, &plan, revision, wait).await
}

/// The keys that the flags select.
fn scope(values: &ParsedFlags) -> Result<Scope, Failure> {
    let prefixes = values.list("prefix").into_iter().map(Selector::Prefix);
    let mut selectors: Vec<Selector> = prefixes.collect();
    for pattern in values.list("pattern") {
        if pattern.is_empty() {
            return Err(bad("--pattern is empty; --prefix \"\" selects all keys"));
        }
        selectors.push(Selector::Pattern(pattern));
    }
    let root = values.text("kubernetes-prefix");
    for name in values.list("namespace") {
        let is_valid = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-';
        if name.is_empty() || !name.chars().all(is_valid) {
            return Err(bad(format!(
                "--namespace {name:?}: the name of a namespace consists of lowercase letters, digits and -"
            )));
        }
        selectors.push(Selector::namespace(&root, &name));
    }
    if selectors.is_empty() {
        let message = "set --prefix, --pattern or --namespace: the keys to put back";
        return Err(Failure::new(ERROR, message));
    }
    Ok(Scope(selectors))
}

/// The time of the first full snapshot that has the chosen revision.
fn snapshot_time(history: &History, chosen: &Chosen) -> Option<Moment> {
    let mut series = history.catalog().series.iter();
    let mut fulls = series.find(|one| one.name == chosen.series)?.fulls.iter();
    let full = fulls.find(|full| full.name.revision == chosen.revision)?;
    Some(full.name.time)
}

fn describe_moment(at: Option<Moment>, revision: i64) -> String {
    let Some(at) = at else {
        return format!("revision {revision}");
    };
    let ago = go_text::duration(Duration::from_secs(Moment::now().since(at).as_secs()));
    format!("{} ({ago} ago), revision {revision}", at.with_zone())
}

/// Says that the selection is empty, and names its likely cause.
fn no_keys(values: &ParsedFlags) -> String {
    let mut text = "no key is selected, neither in the backup nor in the cluster".to_owned();
    if values.list("prefix").iter().any(|one| one.contains('*')) {
        text.push_str("; * is a wildcard only in --pattern");
    }
    if values.changed("namespace") {
        text.push_str("; --kubernetes-prefix must be the --etcd-prefix of the API server");
    }
    text
}

/// Asks the user to confirm the changes. Without a terminal, they are not confirmed.
fn confirm(moment: &str, counts: Counts) -> bool {
    if !std::io::stdin().is_terminal() {
        return false;
    }
    console::err(&format!(
        "Go back to {moment}: create {}, overwrite {} and delete {} key(s) in the running cluster? [y/N]",
        counts.create, counts.put, counts.delete
    ));
    let mut answer = String::new();
    let read = console::stdin().read_line(&mut answer);
    read.is_ok() && matches!(answer.trim(), "y" | "Y" | "yes")
}

/// Makes the changes, and checks after `wait` that they have lasted.
async fn apply(
    client: &Client,
    scope: &Scope,
    plan: &Plan,
    revision: i64,
    wait: Duration,
) -> Result<(), Failure> {
    let outcome = undo::apply(client, &plan.steps).await;
    let done = outcome.done.len();
    if let Some(error) = outcome.interrupted {
        let message = format!(
            "{error}; at least {done} of {} change(s) were made, and an undo to revision {revision} makes the others",
            plan.steps.len()
        );
        return Err(Failure::new(ERROR, message));
    }
    tokio::time::sleep(wait).await;
    let drift = undo::drift(client, scope, &outcome.done).await;
    let drift = drift.map_err(|error| {
        let message = format!("{done} change(s) were made, and cannot be checked: {error}");
        Failure::new(ERROR, message)
    })?;
    let lasting = done - drift.deleted.len() - drift.written.len();
    console::line(&format!("{lasting} key(s) are as at revision {revision}"));
    if let Some(text) = naming(
        &drift.written,
        "were changed, and then written by another client",
    ) {
        console::line(&text);
    }
    let refused = outcome
        .refused
        .iter()
        .map(|(key, reason)| format!("the cluster refused {}: {reason}", go_text::quote(key)));
    let problems = refused
        .chain(skipped(plan))
        .chain(naming(&outcome.conflicts, "were written meanwhile and are unchanged"))
        .chain(naming(
            &drift.deleted,
            "were put back, and another client has deleted them again (in Kubernetes, stop the controller manager and repeat the undo)",
        ));
    fail_with(problems)
}

/// Says how many keys cannot be put back. The preview has named them.
fn skipped(plan: &Plan) -> Option<String> {
    let count = plan.expired.len();
    (count > 0).then(|| format!("{count} key(s) were skipped, because their leases have ended"))
}

/// Fails if there is a problem.
fn fail_with(problems: impl IntoIterator<Item = String>) -> Result<(), Failure> {
    let problems = Vec::from_iter(problems);
    match problems.is_empty() {
        true => Ok(()),
        false => Err(Failure::new(ERROR, problems.join("\n"))),
    }
}

/// Returns a sentence that names the keys, unless there are none.
fn naming(keys: &[Bytes], predicate: &str) -> Option<String> {
    let names: Vec<String> = keys.iter().map(|key| go_text::quote(key)).collect();
    (!keys.is_empty()).then(|| format!("{} key(s) {predicate}: {}", keys.len(), names.join(", ")))
}
