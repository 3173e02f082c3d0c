//! Which events of a batch concern which watcher.
//!
//! Neighbouring events often concern the same watchers, above all those of a deleted range. Each watcher then gets one span of
//! positions. So neither its memory nor the time for it depends on the number of those events.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use ferrite_mvcc::{EventKind, Events};

use crate::matcher::Matcher;

/// The events of a batch that match one watcher.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Selection {
    /// All of them.
    All,
    /// The events at these positions, in ascending order.
    Spans(Box<[Range<u32>]>),
}

impl Selection {
    /// The memory of the positions in bytes.
    pub(crate) fn memory(&self) -> usize {
        match self {
            Selection::All => 0,
            Selection::Spans(spans) => size_of_val(&spans[..]),
        }
    }

    /// The selected positions of a batch with this number of events.
    pub(crate) fn spans(&self, events: usize) -> impl Iterator<Item = Range<usize>> + Clone {
        let (all, spans) = match self {
            Selection::All => (Some(0..events), &[][..]),
            Selection::Spans(spans) => (None, &spans[..]),
        };
        let spans = spans.iter().map(|it| it.start as usize..it.end as usize);
        all.into_iter().chain(spans)
    }
}

/// Returns the members of `matcher` that want some of these events, in ascending order if there are several events.
///
/// `first_wanted` returns the position from which on a member wants the events of a kind, or `None` if it excludes that kind.
pub(crate) fn select(
    matcher: &Matcher,
    events: &Events,
    first_wanted: impl Fn(u32, EventKind) -> Option<usize>,
) -> Vec<(u32, Selection)> {
    if matcher.is_empty() {
        return Vec::new();
    }
    if let (1, Some(event)) = (events.len(), events.last()) {
        let mut found = Vec::new();
        matcher.each(event.key, &mut |members| {
            let wants = |member: &&u32| first_wanted(**member, event.kind()) == Some(0);
            found.extend(members.iter().filter(wants).map(|it| (*it, Selection::All)));
        });
        return found;
    }
    let mut found: BTreeMap<u32, Vec<Range<u32>>> = BTreeMap::new();
    let mut add = |groups: &[&BTreeSet<u32>], kind, span: Range<u32>| {
        for &member in groups.iter().copied().flatten() {
            let first = first_wanted(member, kind).and_then(|it| u32::try_from(it).ok());
            let Some(start) = first.filter(|first| *first < span.end) else {
                continue;
            };
            let spans = found.entry(member).or_default();
            match spans.last_mut() {
                Some(last) if last.end == span.start => last.end = span.end,
                _ => spans.push(start.max(span.start)..span.end),
            }
        }
    };
    // The events of `span` have the same kind, and concern the same groups of members.
    let (mut span, mut kind) = (0..0, EventKind::Put);
    let (mut groups, mut next_groups) = (Vec::new(), Vec::new());
    // A start key and an end key. All keys between them concern `groups`, so the deletions of these keys need no lookup.
    let mut known: Option<(&[u8], Option<&[u8]>)> = None;
    for event in events.iter() {
        let is_known = |(from, end): (&[u8], Option<&[u8]>)| {
            from <= event.key && end.is_none_or(|end| event.key < end)
        };
        let is_deletion = event.kind() == EventKind::Delete;
        if is_deletion && known.is_some_and(is_known) {
            span.end += 1;
            continue;
        }
        known = is_deletion.then(|| (event.key, matcher.next_boundary(event.key)));
        next_groups.clear();
        matcher.each(event.key, &mut |members| next_groups.push(members));
        let address = |members: &&BTreeSet<u32>| std::ptr::from_ref(*members);
        if event.kind() != kind
            || !groups
                .iter()
                .map(address)
                .eq(next_groups.iter().map(address))
        {
            add(&groups, kind, span.clone());
            std::mem::swap(&mut groups, &mut next_groups);
            (span.start, kind) = (span.end, event.kind());
        }
        span.end += 1;
    }
    add(&groups, kind, span);
    let selection = |spans: Vec<Range<u32>>| match &spans[..] {
        [only] if only.len() == events.len() => Selection::All,
        _ => Selection::Spans(spans.into()),
    };
    let found = found.into_iter();
    (found.map(|(member, spans)| (member, selection(spans)))).collect()
}
