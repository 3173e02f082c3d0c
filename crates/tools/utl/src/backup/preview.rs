//! Prints the changes that `backup undo` would make. Values may be secrets, and are printed only on request.

use std::collections::{BTreeMap, BTreeSet};

use ferrite_backup::undo::{Plan, Step};
use ferrite_cli::{console, go_text, table};

/// Maximum number of prefixes in the summary, which should fit on a screen.
const PREFIXES_MAX: usize = 50;
/// Maximum number of `/` in a prefix of the summary. The namespace of a custom resource of Kubernetes ends at the fifth.
const DEPTH_MAX: usize = 5;

/// Numbers of keys by action.
#[derive(Clone, Copy, Debug, Default)]
pub struct Counts {
    pub create: usize,
    pub put: usize,
    pub delete: usize,
}

impl Counts {
    pub fn of(steps: &[Step]) -> Self {
        let mut counts = Self::default();
        steps.iter().for_each(|step| counts.add(step));
        counts
    }

    fn add(&mut self, step: &Step) {
        match step {
            Step::Create(_) => self.create += 1,
            Step::Replace(..) => self.put += 1,
            Step::Delete(_) => self.delete += 1,
        }
    }

    fn row(self, name: String) -> Vec<String> {
        let numbers = [self.create, self.put, self.delete].map(|count| count.to_string());
        [name].into_iter().chain(numbers).collect()
    }
}

/// Prints the numbers of changes by prefix and action, and then each key.
pub fn print(plan: &Plan, show_values: bool) {
    if !plan.steps.is_empty() {
        console::out(summary(&plan.steps).as_bytes());
    }
    let mut steps: Vec<&Step> = plan.steps.iter().collect();
    steps.sort_by_key(|step| step.key());
    for step in steps {
        console::line(&line(step, show_values));
    }
    for key in &plan.expired {
        let key = go_text::quote(key);
        console::line(&format!("skip   {key}: its lease has ended"));
    }
}

fn line(step: &Step, show_values: bool) -> String {
    let key = go_text::quote(step.key());
    match step {
        Step::Create(then) if show_values => {
            format!("create {key} {}", go_text::quote(&then.value))
        }
        Step::Replace(then, now) if show_values => format!(
            "put    {key} {} instead of {}",
            go_text::quote(&then.value),
            go_text::quote(&now.value)
        ),
        Step::Create(_) => format!("create {key}"),
        Step::Replace(..) => format!("put    {key}"),
        Step::Delete(_) => format!("delete {key}"),
    }
}

fn summary(steps: &[Step]) -> String {
    let fits = |depth: &usize| {
        let prefixes = steps.iter().map(|step| prefix(step.key(), *depth));
        prefixes.collect::<BTreeSet<_>>().len() <= PREFIXES_MAX
    };
    let depth = (1..=DEPTH_MAX).rev().find(fits).unwrap_or(0);
    let mut groups: BTreeMap<&[u8], Counts> = BTreeMap::new();
    for step in steps {
        let counts = groups.entry(prefix(step.key(), depth)).or_default();
        counts.add(step);
    }
    let mut rows: Vec<_> = groups
        .into_iter()
        .map(|(prefix, counts)| counts.row(go_text::quote(prefix)))
        .collect();
    if rows.len() > 1 {
        rows.push(Counts::of(steps).row("total".to_owned()));
    }
    table::render(&["prefix", "create", "put", "delete"], &rows)
}

/// Returns a key up to its last `/`, but with at most `depth` of them.
fn prefix(key: &[u8], depth: usize) -> &[u8] {
    let ends = (1..=key.len()).filter(|end| key[end - 1] == b'/');
    &key[..ends.take(depth).last().unwrap_or(0)]
}
