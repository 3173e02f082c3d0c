//! `ferritepb.Insight`: what fills the database, and who loads this member.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use ferrite_proto::ferritepb::insight_server::Insight;
use ferrite_proto::ferritepb::load_request::Window;
use ferrite_proto::ferritepb::{
    Client, ClientLoad, Load, LoadRequest, LoadResponse, UsageRequest, UsageResponse,
};
use ferrite_proto::usage::UsageTally;
use tokio::sync::Semaphore;
use tonic::{Request, Response, Status};

use super::LocalMember;
use super::watch_load::OpenStreams;
use crate::grpc::credentials::Caller;
use crate::grpc::status;
use crate::net::memory::ClientMemory;
use ferrite_telemetry::load::LoadSummary;

/// Rows in each list of the load, if the request names no limit.
const LOAD_ROWS: usize = 20;

/// What the serving threads of a member know about their clients.
pub struct Activity {
    /// The load of the last minute and hour.
    pub load: LoadSummary,
    pub(super) streams: OpenStreams,
    /// One computation of each method runs at a time, however many clients ask.
    load_turn: Arc<Semaphore>,
    usage_turn: Arc<Semaphore>,
}

impl Default for Activity {
    fn default() -> Self {
        Activity {
            load: LoadSummary::new(Instant::now()),
            streams: OpenStreams::default(),
            load_turn: Arc::new(Semaphore::new(1)),
            usage_turn: Arc::new(Semaphore::new(1)),
        }
    }
}

/// Implements `ferritepb.Insight`.
#[derive(Clone)]
pub struct InsightService {
    pub(crate) member: LocalMember,
    pub(crate) activity: Arc<Activity>,
    pub(crate) memory: Arc<ClientMemory>,
}

impl InsightService {
    /// Requires the role root, because the responses contain keys.
    async fn admit<T>(&self, request: Request<T>) -> Result<T, Status> {
        self.member.admit(request.metadata(), true)?;
        self.member.require_admin(&Caller::of(&request)).await?;
        Ok(request.into_inner())
    }
}

/// Runs `work` on a blocking thread, which keeps the turn even if the call is cancelled.
async fn in_turn<T: Send + 'static>(
    turn: &Arc<Semaphore>,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Status> {
    let turn = Arc::clone(turn).acquire_owned().await;
    let done = tokio::task::spawn_blocking(move || {
        let _turn = turn;
        work()
    });
    (done.await).map_err(|_| status::status(&ferrite_node::Error::Stopped))
}

/// Adds the memory of each connection to the first row with its address.
fn report_memory(memory: &ClientMemory, report: &mut LoadResponse) {
    let clients = report
        .clients
        .iter()
        .rev()
        .filter_map(|row| row.client.clone());
    let clients: BTreeMap<_, _> = clients.map(|it| (it.address.clone(), it)).collect();
    for (address, bytes) in memory.holders() {
        let load = Load {
            memory_bytes: bytes as u64,
            ..Load::default()
        };
        let client = clients.get(&*address).cloned().unwrap_or_else(|| Client {
            address: address.to_string(),
            ..Client::default()
        });
        report.total.get_or_insert_default().add(&load);
        report.clients.push(ClientLoad {
            client: Some(client),
            load: Some(load),
            ..ClientLoad::default()
        });
    }
}

#[tonic::async_trait]
impl Insight for InsightService {
    async fn usage(
        &self,
        request: Request<UsageRequest>,
    ) -> Result<Response<UsageResponse>, Status> {
        self.member.admit(request.metadata(), true)?;
        let (caller, request) = (Caller::of(&request), request.into_inner());
        if self.member.require_admin(&caller).await.is_err() {
            // The smallest key is a zero byte.
            let key = request.prefix.clone().max(bytes::Bytes::from_static(b"\0"));
            let end = super::lock_queue::prefix_end(&request.prefix);
            let permission = (self.member).authorize_read(&caller, |state, user| {
                state.is_range_permitted(user, &key, &end)
            });
            permission.await?.still_holds(&self.member)?;
        }
        let tally = UsageTally::new(&request);
        let mut tally = tally.map_err(|error| Status::invalid_argument(error.to_string()))?;
        let header = Some(self.member.header_now());
        let store = Arc::clone(self.member.node.store());
        let usage = in_turn(&self.activity.usage_turn, move || {
            store.count_usage(&mut tally);
            tally.finish()
        });
        Ok(Response::new(UsageResponse {
            header,
            ..usage.await?
        }))
    }

    async fn load(&self, request: Request<LoadRequest>) -> Result<Response<LoadResponse>, Status> {
        let request = self.admit(request).await?;
        let window = Window::try_from(request.window)
            .map_err(|_| Status::invalid_argument("unknown window"))?;
        let limit = match request.limit {
            0 => LOAD_ROWS,
            limit => limit as usize,
        };
        let (activity, member) = (Arc::clone(&self.activity), self.member.clone());
        let memory = Arc::clone(&self.memory);
        let report = in_turn(&self.activity.load_turn, move || {
            let mut report = activity.load.report(window, Instant::now());
            activity
                .streams
                .report(member.node.watch_hub(), &mut report);
            report_memory(&memory, &mut report);
            report.rank(limit);
            report.header = Some(member.header_now());
            report
        });
        report.await.map(Response::new)
    }
}
