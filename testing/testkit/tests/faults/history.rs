//! Checks whether the answers that clients saw are linearizable.
//!
//! The check needs no search for an order, because each answer of etcd names its revision. It puts the writes in
//! the order of the store's history, and each read at the revision that it names. Then no call may stand before
//! another that had ended when it began. If that holds, this order proves that the answers are linearizable.

use std::collections::BTreeMap;

/// One call of a client.
#[derive(Clone, Debug)]
pub struct Call {
    /// When the request was sent, in nanoseconds on a clock that all clients share.
    pub began: u64,
    /// When the answer arrived; `None` if none did.
    pub ended: Option<u64>,
    /// The request and its answer.
    pub what: What,
}

/// A request and its answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum What {
    /// A put of a value that no other call writes.
    Put {
        /// The key.
        key: String,
        /// The value.
        value: String,
        /// The revision of the write, if it was answered.
        revision: Option<i64>,
    },
    /// A transaction that replaces a value if the key still has the expected one.
    Swap {
        /// The key.
        key: String,
        /// The expected value.
        from: String,
        /// The new value.
        value: String,
        /// Whether the value was replaced, and the revision of the answer; `None` without an answer.
        outcome: Option<(bool, i64)>,
    },
    /// A read. Reads without an answer are not checked.
    Read {
        /// The key.
        key: String,
        /// The value found and the revision of its write.
        found: Option<(String, i64)>,
        /// The revision of the answer.
        revision: i64,
    },
}

/// One event of the store's history.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    /// The revision, which no other event has.
    pub revision: i64,
    /// The key put.
    pub key: String,
    /// Its value.
    pub value: String,
}

/// Descriptions of what is wrong.
pub type Wrong = Vec<String>;

/// Checks the calls against the store's history, which must begin with the first event ever.
pub fn judge(calls: &[Call], history: &[Event]) -> Wrong {
    let mut wrong = Vec::new();
    let mut by_value: BTreeMap<(&str, &str), i64> = BTreeMap::new();
    for event in history {
        if let Some(before) = by_value.insert((&event.key, &event.value), event.revision) {
            wrong.push(format!("{event:?} is there twice: also at {before}"));
        }
    }
    let state_at = |key: &str, revision: i64| {
        let mut last = None;
        for event in history {
            if event.revision > revision {
                break;
            }
            if event.key == key {
                last = Some((event.value.clone(), event.revision));
            }
        }
        last
    };
    // Each call with its position in the order: a write at its revision, a read after it.
    let mut placed: Vec<(&Call, i64, bool)> = Vec::new();
    let mut asked: BTreeMap<(&str, &str), ()> = BTreeMap::new();
    for call in calls {
        match &call.what {
            What::Put {
                key,
                value,
                revision,
            } => {
                asked.insert((key, value), ());
                match (revision, by_value.get(&(key.as_str(), value.as_str()))) {
                    (Some(said), Some(there)) if said == there => placed.push((call, *there, true)),
                    (Some(_), there) => {
                        wrong.push(format!("lost or moved, there is {there:?}: {call:?}"))
                    }
                    (None, Some(there)) => placed.push((call, *there, true)),
                    (None, None) => {}
                }
            }
            What::Swap {
                key,
                from,
                value,
                outcome,
            } => {
                asked.insert((key, value), ());
                let there = by_value.get(&(key.as_str(), value.as_str())).copied();
                let took =
                    |at: i64| state_at(key, at - 1).is_some_and(|(before, _)| before == *from);
                match (outcome, there) {
                    (Some((true, said)), Some(at)) if *said == at && took(at) => {
                        placed.push((call, at, true))
                    }
                    (Some((false, at)), None) => {
                        if state_at(key, *at).is_some_and(|(value, _)| value == *from) {
                            wrong.push(format!("refused although it was there: {call:?}"));
                        }
                        placed.push((call, *at, false));
                    }
                    (None, Some(at)) if took(at) => placed.push((call, at, true)),
                    (None, None) => {}
                    (_, there) => {
                        wrong.push(format!("there is {there:?}, and that is wrong: {call:?}"))
                    }
                }
            }
            What::Read {
                key,
                found,
                revision,
            } => {
                let there = state_at(key, *revision);
                if there != *found {
                    wrong.push(format!("at {revision} there was {there:?}: {call:?}"));
                }
                placed.push((call, *revision, false));
            }
        }
    }
    for event in history {
        if !asked.contains_key(&(event.key.as_str(), event.value.as_str())) {
            wrong.push(format!("nobody asked for {event:?}"));
        }
    }
    wrong.extend(order(&placed));
    wrong
}

/// Checks that no call stands before another that had ended when it began.
fn order(placed: &[(&Call, i64, bool)]) -> Wrong {
    let mut wrong = Vec::new();
    let mut ends: Vec<(u64, i64, &Call)> = placed
        .iter()
        .filter_map(|(call, revision, _)| Some((call.ended?, *revision, *call)))
        .collect();
    ends.sort_by_key(|(ended, _, _)| *ended);
    let mut begins: Vec<&(&Call, i64, bool)> = placed.iter().collect();
    begins.sort_by_key(|(call, _, _)| call.began);
    let mut ends = ends.into_iter().peekable();
    let mut newest: Option<(i64, &Call)> = None;
    for (call, revision, writes) in begins {
        while let Some((ended, before, other)) = ends.peek()
            && *ended < call.began
        {
            if newest.is_none_or(|(revision, _)| revision < *before) {
                newest = Some((*before, other));
            }
            ends.next();
        }
        // Each write has its own revision; a read may share the revision of the write that it saw.
        if let Some((before, other)) = newest
            && (*revision < before || (*writes && *revision == before))
        {
            wrong.push(format!("{call:?} stands before {other:?}, which had ended"));
        }
    }
    wrong
}

/// Checks that a watcher received the store's history from its first event on, complete, once and in order.
pub fn judge_watch(who: &str, told: &[Event], history: &[Event]) -> Wrong {
    let mut wrong = Vec::new();
    for (at, (told, there)) in told.iter().zip(history).enumerate() {
        if told != there {
            wrong.push(format!(
                "{who}: event {at} was told as {told:?}, it is {there:?}"
            ));
            return wrong;
        }
    }
    if told.len() != history.len() {
        wrong.push(format!(
            "{who}: told {} events of {}",
            told.len(),
            history.len()
        ));
    }
    wrong
}

#[cfg(test)]
mod tests {
    use super::*;

    fn event(revision: i64, key: &str, value: &str) -> Event {
        Event {
            revision,
            key: key.into(),
            value: value.into(),
        }
    }

    fn put(began: u64, ended: Option<u64>, key: &str, value: &str, revision: Option<i64>) -> Call {
        Call {
            began,
            ended,
            what: What::Put {
                key: key.into(),
                value: value.into(),
                revision,
            },
        }
    }

    fn read(began: u64, ended: u64, found: Option<(&str, i64)>, revision: i64) -> Call {
        Call {
            began,
            ended: Some(ended),
            what: What::Read {
                key: "k".into(),
                found: found.map(|(value, revision)| (value.into(), revision)),
                revision,
            },
        }
    }

    fn swap(from: &str, value: &str, outcome: Option<(bool, i64)>) -> Call {
        Call {
            began: 50,
            ended: outcome.map(|_| 60),
            what: What::Swap {
                key: "k".into(),
                from: from.into(),
                value: value.into(),
                outcome,
            },
        }
    }

    #[test]
    fn linearizable_histories_pass() {
        let history = [event(2, "k", "a"), event(3, "k", "b"), event(4, "k", "c")];
        let calls = [
            put(0, Some(10), "k", "a", Some(2)),
            // Both writes ran at the same time; the second got no answer.
            put(11, Some(30), "k", "c", Some(4)),
            put(11, None, "k", "b", None),
            // A write that got no answer and never happened.
            put(12, None, "k", "never", None),
            read(12, 20, Some(("a", 2)), 2),
            read(13, 35, Some(("b", 3)), 3),
            read(40, 41, Some(("c", 4)), 4),
            swap("a", "unmade", Some((false, 4))),
        ];
        assert_eq!(judge(&calls, &history), Wrong::new());
        assert_eq!(judge_watch("w", &history, &history), Wrong::new());
    }

    #[test]
    fn non_linearizable_histories_are_reported() {
        let history = [event(2, "k", "a"), event(3, "k", "b")];
        let first = put(0, Some(10), "k", "a", Some(2));
        let second = put(20, Some(30), "k", "b", Some(3));
        let both = |more: &[Call]| {
            let calls = [&[first.clone(), second.clone()], more].concat();
            judge(&calls, &history).join("\n")
        };
        assert_eq!(both(&[]), "");
        // A stale read: `b` had been acknowledged when it began.
        assert!(both(&[read(31, 32, Some(("a", 2)), 2)]).contains("which had ended"));
        // A value that the key did not have at that revision.
        assert!(both(&[read(31, 32, Some(("a", 2)), 3)]).contains("there was"));
        assert!(both(&[read(31, 32, None, 3)]).contains("there was"));
        // An acknowledged write that is lost.
        assert!(both(&[put(31, Some(32), "k", "gone", Some(4))]).contains("lost"));
        // Comparisons with the wrong result, in both directions.
        assert!(both(&[swap("b", "x", Some((false, 3)))]).contains("although it was there"));
        let late = [event(2, "k", "a"), event(3, "k", "b"), event(4, "k", "x")];
        let calls = [
            first.clone(),
            second.clone(),
            swap("a", "x", Some((true, 4))),
        ];
        assert!(judge(&calls, &late).join("\n").contains("that is wrong"));
        // A revision order that contradicts the times.
        let calls = [
            put(0, Some(10), "k", "b", Some(3)),
            put(20, Some(30), "k", "a", Some(2)),
        ];
        assert!(
            judge(&calls, &history)
                .join("\n")
                .contains("which had ended")
        );
        // An event that no call wrote, and a value that appears twice.
        assert!(
            judge(&[first], &history)
                .join("\n")
                .contains("nobody asked")
        );
        let twice = [event(2, "k", "a"), event(3, "k", "a")];
        assert!(judge(&[], &twice).join("\n").contains("twice"));
        // What a watcher may not receive: a gap, a repetition, a missing end.
        for told in [
            vec![event(3, "k", "b")],
            vec![event(2, "k", "a"), event(2, "k", "a"), event(3, "k", "b")],
            vec![event(2, "k", "a")],
        ] {
            assert!(!judge_watch("w", &told, &history).is_empty(), "{told:?}");
        }
    }
}
