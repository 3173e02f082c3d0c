//! What fills the database and who loads it, for a whole cluster and also for members of etcd.

use std::collections::HashMap;

use bytes::Bytes;
use ferrite_proto::etcdserverpb::RangeRequest;
use ferrite_proto::ferritepb::{self, LoadResponse, UsageRequest, UsageResponse};
use ferrite_proto::usage::{Size, UsageTally};
use prost::Message as _;
use tonic::{Code, Status};

use crate::{Client, Pages, prefix_end};

/// What fills the database.
#[derive(Clone, Debug)]
pub struct UsageReport {
    /// The sizes.
    pub response: UsageResponse,
    /// False if the keys were read in pages, which show no history.
    pub has_history: bool,
}

/// Asks a member what fills its database. If it does not have the service, reads all keys under the prefix, and calls
/// `progress` with their number after each page.
///
/// # Errors
/// The request is invalid, or a call fails.
pub async fn usage(
    client: &Client,
    request: UsageRequest,
    progress: impl FnMut(u64),
) -> Result<UsageReport, Status> {
    let tally =
        UsageTally::new(&request).map_err(|error| Status::invalid_argument(error.to_string()))?;
    let (response, has_history) = match client.insight().usage(request).await {
        Err(status) if status.code() == Code::Unimplemented => {
            (read_pages(client, tally, progress).await?, false)
        }
        answer => (answer?.into_inner(), true),
    };
    Ok(UsageReport {
        response,
        has_history,
    })
}

/// Each page is read at the current revision, so that a compaction cannot end a long count.
async fn read_pages(
    client: &Client,
    mut tally: UsageTally,
    mut progress: impl FnMut(u64),
) -> Result<UsageResponse, Status> {
    let mut pages = Pages::new(RangeRequest {
        // The smallest key is a zero byte.
        key: tally.prefix().clone().max(Bytes::from_static(b"\0")),
        range_end: prefix_end(tally.prefix()),
        ..RangeRequest::default()
    });
    let (mut keys, mut header) = (0, None);
    while let Some(page) = pages.next(client).await? {
        for pair in &page.kvs {
            let mut size = Size::default();
            size.add_version(pair.encoded_len() as u64, false);
            tally.add(&pair.key, size);
        }
        (keys, header) = (keys + page.kvs.len() as u64, page.header);
        progress(keys);
    }
    Ok(UsageResponse {
        header,
        ..tally.finish()
    })
}

/// The load of several members together.
#[derive(Clone, Debug, Default)]
pub struct ClusterLoad {
    /// The sums, ranked. They cover the longest time of any member.
    pub load: LoadResponse,
    members: HashMap<ferritepb::Client, String>,
}

impl ClusterLoad {
    /// Returns the name of the member that a client is connected to.
    #[must_use]
    pub fn member_of(&self, client: &ferritepb::Client) -> &str {
        self.members.get(client).map_or("", String::as_str)
    }
}

/// Adds up the responses of members, each with its name, and keeps `limit` rows of each list.
#[must_use]
pub fn merge_loads(responses: Vec<(String, LoadResponse)>, limit: usize) -> ClusterLoad {
    let mut all = ClusterLoad::default();
    for (member, response) in responses {
        let clients = response.clients.iter().map(|row| &row.client);
        for client in clients
            .chain(response.slowest.iter().map(|row| &row.client))
            .flatten()
        {
            all.members.insert(client.clone(), member.clone());
        }
        all.load.append(response);
    }
    all.load.rank(limit);
    all
}
