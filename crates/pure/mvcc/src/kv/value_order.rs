//! Sorts pairs by their values without holding all values: in runs that fit into memory, which are then merged.

use std::cmp::Ordering;
use std::collections::VecDeque;

use bytes::Bytes;

use crate::error::Error;
use crate::pairs::Entry;

/// Most bytes of values in memory at once.
const RUN_BYTES: usize = 4 << 20;

/// Returns the entries in the order of their values. Entries with equal values keep their order.
pub(super) fn sort_by_value(
    entries: Vec<Entry>,
    order: impl Fn(Ordering) -> Ordering,
    value_of: impl Fn(&Entry) -> Result<Bytes, Error>,
) -> Result<Vec<Entry>, Error> {
    let mut runs = Vec::new();
    let mut entries = entries.into_iter().peekable();
    while entries.peek().is_some() {
        let (mut run, mut bytes) = (Vec::new(), 0);
        while let Some(entry) = entries.next_if(|_| bytes < RUN_BYTES) {
            bytes += entry.1.stored_bytes();
            // A slice of the stored pair would keep its whole page in memory.
            run.push((value_of(&entry)?.to_vec(), entry));
        }
        run.sort_by(|a, b| order(a.0.cmp(&b.0)));
        runs.push(run.into_iter().map(|(_, entry)| entry).collect());
    }
    while runs.len() > 1 {
        let mut unmerged = std::mem::take(&mut runs).into_iter();
        while let Some(first) = unmerged.next() {
            let second = unmerged.next().unwrap_or_default();
            runs.push(merge([first, second], &order, &value_of)?);
        }
    }
    Ok(runs.pop().unwrap_or_default().into())
}

fn merge(
    mut runs: [VecDeque<Entry>; 2],
    order: &impl Fn(Ordering) -> Ordering,
    value_of: &impl Fn(&Entry) -> Result<Bytes, Error>,
) -> Result<VecDeque<Entry>, Error> {
    let first_value = |run: &VecDeque<Entry>| run.front().map(value_of).transpose();
    let mut merged = VecDeque::with_capacity(runs[0].len() + runs[1].len());
    let mut values = [first_value(&runs[0])?, first_value(&runs[1])?];
    while let [Some(a), Some(b)] = &values {
        let next = usize::from(order(a.cmp(b)).is_gt());
        merged.extend(runs[next].pop_front());
        values[next] = first_value(&runs[next])?;
    }
    merged.extend(runs.into_iter().flatten());
    Ok(merged)
}
