//! Edits the logs of stopped members, to give them a state that only a short moment leaves.

use std::time::Instant;

use ferrite_lifecycle::rejoin::Change;
use ferrite_proto::raftpb::{Entry, EntryType, HardState};
use ferrite_testkit::Cluster;
use ferrite_wal::{Error as WalError, Wal};
use prost::Message as _;

fn open_log(cluster: &Cluster, at: usize) -> (Wal, Vec<Entry>) {
    let directory = cluster.member(at).data_dir().join("member/wal");
    let deadline = Instant::now() + ferrite_testkit::WAIT_TIMEOUT;
    loop {
        match Wal::open(&directory, &Default::default(), Default::default()) {
            Ok((log, read)) => return (log, read.entries),
            // A process that another test is starting shares the locks of this one until it executes its program.
            Err(WalError::Locked { .. }) if Instant::now() < deadline => std::thread::yield_now(),
            Err(error) => panic!("{error}"),
        }
    }
}

/// Gives two stopped members the newer one of their logs, and the higher one of their terms.
pub(super) fn level_logs(cluster: &Cluster, members: [usize; 2]) {
    let mut logs = members.map(|at| open_log(cluster, at));
    logs.sort_by_key(|(_, entries)| entries.last().map(|it| (it.term, it.index)));
    let (newer, term) = (
        logs[1].1.clone(),
        logs[0].0.hard_state().term.max(logs[1].0.hard_state().term),
    );
    for (mut log, entries) in logs {
        let shared = entries
            .iter()
            .zip(&newer)
            .take_while(|(own, its)| own == its)
            .count();
        let state = HardState {
            term,
            ..*log.hard_state()
        };
        log.save(Some(&state), &newer[shared..], true)
            .expect("the entries are written");
        log.close().expect("the log is closed");
    }
}

/// Appends a change to the log of a stopped member, or else an empty entry.
pub(super) fn append(cluster: &Cluster, at: usize, change: Option<Change>, is_committed: bool) {
    let (mut log, _) = open_log(cluster, at);
    let mut entry = Entry {
        term: log.hard_state().term,
        index: log.last_index() + 1,
        ..Entry::default()
    };
    if let Some(change) = change {
        entry.entry_type = EntryType::EntryConfChange as i32;
        entry.data = change.encode().encode_to_vec().into();
    }
    let committed = HardState {
        commit: entry.index,
        ..*log.hard_state()
    };
    log.save(is_committed.then_some(&committed), &[entry], true)
        .expect("the entry is written");
    log.close().expect("the log is closed");
}

/// Puts a stopped member into the next term.
pub(super) fn raise_term(cluster: &Cluster, at: usize) {
    let (mut log, _) = open_log(cluster, at);
    let state = HardState {
        term: log.hard_state().term + 1,
        ..*log.hard_state()
    };
    (log.save(Some(&state), &[], true)).expect("the term is written");
    log.close().expect("the log is closed");
}
