//! Adds up and ranks the load of several threads, periods or members.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use bytes::Bytes;

use crate::ferritepb::{ClientLoad, KeyLoad, Load, LoadResponse};

/// A request weighs as much as this many transferred bytes.
const REQUEST_BYTES: u64 = 1 << 10;
/// A batch of history weighs as much as this many requests.
const HISTORY_READ_REQUESTS: u64 = 100;

impl Load {
    /// The measure by which rows are ranked, in bytes.
    #[inline]
    pub fn weight(&self) -> u64 {
        let requests = (self.history_reads.saturating_mul(HISTORY_READ_REQUESTS))
            .saturating_add(self.requests)
            .saturating_add(self.watchers);
        (requests.saturating_mul(REQUEST_BYTES))
            .saturating_add(self.bytes_in)
            .saturating_add(self.bytes_out)
    }

    /// Adds the counts of `other`, and keeps the larger lag.
    #[inline]
    pub fn add(&mut self, other: &Load) {
        self.requests = self.requests.saturating_add(other.requests);
        self.bytes_in = self.bytes_in.saturating_add(other.bytes_in);
        self.bytes_out = self.bytes_out.saturating_add(other.bytes_out);
        self.waited_micros = self.waited_micros.saturating_add(other.waited_micros);
        self.errors = self.errors.saturating_add(other.errors);
        self.watchers = self.watchers.saturating_add(other.watchers);
        self.history_reads = self.history_reads.saturating_add(other.history_reads);
        self.memory_bytes = self.memory_bytes.saturating_add(other.memory_bytes);
        self.watcher_lag = self.watcher_lag.max(other.watcher_lag);
    }
}

impl LoadResponse {
    /// Appends the rows of `other`, and adds its total. [`LoadResponse::rank`] joins rows with the same name.
    pub fn append(&mut self, other: LoadResponse) {
        (self.total.get_or_insert_default()).add(&other.total.unwrap_or_default());
        self.covered_millis = self.covered_millis.max(other.covered_millis);
        self.clients.extend(other.clients);
        self.prefixes.extend(other.prefixes);
        self.keys.extend(other.keys);
        self.slowest.extend(other.slowest);
    }

    /// Joins rows with the same name, sorts the lists, and keeps `limit` rows of each.
    pub fn rank(&mut self, limit: usize) {
        rank_clients(&mut self.clients, limit);
        rank_keys(&mut self.prefixes, limit);
        rank_keys(&mut self.keys, limit);
        self.slowest.sort_by_key(|request| Reverse(request.micros));
        self.slowest.truncate(limit);
        self.slowest.shrink_to_fit();
    }
}

fn rank_keys(rows: &mut Vec<KeyLoad>, limit: usize) {
    let mut sums: BTreeMap<Bytes, Load> = BTreeMap::new();
    for row in rows.drain(..) {
        (sums.entry(row.name).or_default()).add(&row.load.unwrap_or_default());
    }
    let mut sums: Vec<_> = sums.into_iter().collect();
    sums.sort_by_key(|(_, load)| Reverse(load.weight()));
    let row = |(name, load)| KeyLoad {
        name,
        load: Some(load),
    };
    *rows = sums.into_iter().take(limit).map(row).collect();
    rows.shrink_to_fit();
}

/// Gives the short connections of one program the address `HOST:*`, if there are many. A script opens a connection for each command.
fn merge_short_connections(rows: &mut [ClientLoad]) {
    /// A command needs a login and a few calls.
    const SHORT_REQUESTS: u64 = 4;
    const MANY: usize = 10;
    let mut programs: BTreeMap<_, Vec<&mut String>> = BTreeMap::new();
    for row in rows {
        let load = row.load.unwrap_or_default();
        let is_short = load.requests <= SHORT_REQUESTS && load.watchers + load.memory_bytes == 0;
        if let Some(client) = row.client.as_mut().filter(|_| is_short)
            && let Some((host, _port)) = client.address.rsplit_once(':')
        {
            let program = (format!("{host}:*"), &client.user, &client.user_agent);
            programs
                .entry(program)
                .or_default()
                .push(&mut client.address);
        }
    }
    for ((any_port, ..), addresses) in programs.into_iter().filter(|it| it.1.len() >= MANY) {
        addresses
            .into_iter()
            .for_each(|it| it.clone_from(&any_port));
    }
}

fn rank_clients(rows: &mut Vec<ClientLoad>, limit: usize) {
    let load = |row: &ClientLoad| row.load.unwrap_or_default();
    merge_short_connections(rows);
    // The heaviest part of a client comes first, and determines its prefix.
    rows.sort_by_key(|row| Reverse(load(row).weight()));
    let mut sums: BTreeMap<_, ClientLoad> = BTreeMap::new();
    for row in rows.drain(..) {
        let client = row.client.clone().unwrap_or_default();
        let sum = sums.entry((client.address, client.user, client.user_agent));
        let sum = sum.or_default();
        sum.load.get_or_insert_default().add(&load(&row));
        sum.client = row.client;
        if sum.prefix.is_empty() {
            sum.prefix = row.prefix;
        }
    }
    rows.extend(sums.into_values());
    rows.sort_by_key(|row| Reverse(load(row).weight()));
    // A client that has stopped reading causes no load, and would never be shown.
    let largest = |measure: fn(&Load) -> u64| {
        let numbers = rows.iter().map(|row| measure(&load(row))).enumerate();
        let (index, number) = numbers.min_by_key(|(_, number)| Reverse(*number))?;
        (number > 0 && index > 0).then_some(index)
    };
    let mut shown: Vec<_> = [largest(|it| it.watcher_lag), largest(|it| it.memory_bytes)]
        .into_iter()
        .flatten()
        .collect();
    shown.dedup();
    shown.truncate(limit.saturating_sub(1));
    let (mut indexes, mut free) = (0.., limit - shown.len());
    rows.retain(|_| {
        indexes.next().is_some_and(|index| shown.contains(&index))
            || free.checked_sub(1).map(|left| free = left).is_some()
    });
    rows.shrink_to_fit();
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ferritepb::Client;

    fn row(address: &str, prefix: &'static str, requests: u64, watcher_lag: u64) -> ClientLoad {
        ClientLoad {
            client: Some(Client {
                address: address.to_owned(),
                ..Client::default()
            }),
            load: Some(Load {
                requests,
                watcher_lag,
                ..Load::default()
            }),
            prefix: prefix.into(),
        }
    }

    #[test]
    fn clients_are_joined_and_the_one_that_lags_most_is_kept() {
        let mut rows = vec![
            row("a", "/small/", 4, 0),
            row("b", "/b/", 9, 0),
            row("stalled", "/w/", 1, 70),
            row("c", "/c/", 8, 2),
            row("a", "/large/", 6, 0),
        ];
        rank_clients(&mut rows, 3);
        let expected = [
            row("a", "/large/", 10, 0),
            row("b", "/b/", 9, 0),
            row("stalled", "/w/", 1, 70),
        ];
        assert_eq!(rows, expected);
    }
}
