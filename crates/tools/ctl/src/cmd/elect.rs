//! `elect`: campaigns in an election, or observes its leaders.

use bytes::Bytes;
use ferrite_cli::program::Invocation;
use ferrite_client::{Client, Watcher, pb, prefix_end};
use ferrite_proto::mvccpb::{KeyValue, event::EventType};

use super::Words;
use crate::concurrency::{
    LeaseSession, Signals, TTL_DEFAULT, canceled, next_events, owner_request, withdraw,
};
use crate::exit::{self, Failure};
use crate::output::Printer;
use crate::session::Session;
use ferrite_cli::flags::ParsedFlags;

/// Parses the election's name and the proposal. With `-l` there is no proposal.
fn arguments<'a>(
    values: &ParsedFlags,
    words: &'a Words,
) -> Result<(&'a [u8], Option<&'a [u8]>), Failure> {
    let listen = values.bool("listen");
    match words {
        [name] if listen => Ok((name, None)),
        [_] => Err(Failure::args("no proposal argument but -l not set")),
        [_, _] if listen => Err(Failure::args("proposal given but -l is set")),
        [name, proposal] => Ok((name, Some(proposal))),
        _ => Err(Failure::args(
            "elect takes one election name argument and an optional proposal argument",
        )),
    }
}

/// `elect`.
pub async fn run(call: &Invocation) -> Result<(), Failure> {
    match arguments(&call.values, &call.words)? {
        (name, Some(proposal)) => campaign(&Session::open(call)?, name, proposal).await,
        (name, None) => listen(&Session::open(call)?, name).await,
    }
}

/// `elect <name> <proposal>`.
async fn campaign(session: &Session, name: &[u8], proposal: &[u8]) -> Result<(), Failure> {
    let client = session.client_without_timeout().await?;
    let held = LeaseSession::start(&client, TTL_DEFAULT).await?;
    let mut signals = Signals::new()?;
    let mut entry = held.queue_entry(name);
    let proposal = Bytes::copy_from_slice(proposal);
    let elected = tokio::select! {
        elected = async {
            if !entry.enqueue(proposal).await? {
                entry.wait().await?;
            }
            entry.read().await?.ok_or_else(lost)
        } => elected,
        () = signals.next() => Err(canceled()),
        () = held.ended() => Err(lost()),
    };
    let elected = match elected {
        Ok(elected) => elected,
        Err(failure) => {
            withdraw(entry.delete()).await;
            return Err(failure);
        }
    };
    session.printer.get(&elected)?;
    tokio::select! {
        () = signals.next() => {}
        () = held.lost(&entry) => return Err(lost()),
    }
    held.release(&entry).await?.ok_or_else(lost)
}

fn lost() -> Failure {
    Failure::new(exit::ERROR, "elect: session expired")
}

/// `elect -l <name>`.
async fn listen(session: &Session, name: &[u8]) -> Result<(), Failure> {
    let client = session.client_without_timeout().await?;
    let mut signals = Signals::new()?;
    tokio::select! {
        result = observe(&client, name, session.printer) => match result {
            Ok(()) => Err(Failure::new(exit::ERROR, "elect: observer lost")),
            Err(failure) => Err(failure),
        },
        () = signals.next() => Ok(()),
    }
}

fn leader_response(header: Option<pb::ResponseHeader>, leader: &KeyValue) -> pb::RangeResponse {
    pb::RangeResponse {
        header,
        kvs: vec![leader.clone()],
        ..Default::default()
    }
}

/// Prints every leader and every value that a leader proclaims.
async fn observe(client: &Client, name: &[u8], printer: Printer) -> Result<(), Failure> {
    let prefix = [name, b"/"].concat();
    loop {
        let response = client
            .kv()
            .range(owner_request(&prefix))
            .await?
            .into_inner();
        let mut header = response.header;
        let leader = match response.kvs.into_iter().next() {
            Some(leader) => leader,
            None => {
                let revision = header.as_ref().map_or(0, |h| h.revision);
                let (at, leader) = first_put(client, &prefix, revision).await?;
                // The response may contain several puts. Report the revision of this one.
                header = at.map(|h| pb::ResponseHeader {
                    revision: leader.mod_revision,
                    ..h
                });
                leader
            }
        };
        printer.get(&leader_response(header, &leader))?;
        let mut watcher = Watcher::new(client.clone(), false);
        watcher.add(pb::WatchCreateRequest {
            key: leader.key.clone(),
            start_revision: header.map_or(0, |h| h.revision) + 1,
            ..Default::default()
        });
        'leads: loop {
            let response = next_events(&mut watcher).await?;
            for event in &response.events {
                match &event.kv {
                    Some(pair) if event.r#type() == EventType::Put => {
                        printer.get(&leader_response(response.header, pair))?;
                    }
                    _ => break 'leads,
                }
            }
        }
    }
}

/// Waits for the first candidate.
async fn first_put(
    client: &Client,
    prefix: &[u8],
    revision: i64,
) -> Result<(Option<pb::ResponseHeader>, KeyValue), Failure> {
    let mut watcher = Watcher::new(client.clone(), false);
    watcher.add(pb::WatchCreateRequest {
        key: Bytes::copy_from_slice(prefix),
        range_end: prefix_end(prefix),
        start_revision: revision,
        ..Default::default()
    });
    loop {
        let response = next_events(&mut watcher).await?;
        for event in response.events {
            let put = event.r#type() == EventType::Put;
            if let (true, Some(pair)) = (put, event.kv) {
                return Ok((response.header, pair));
            }
        }
    }
}
