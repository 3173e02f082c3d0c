//! Watch streams to members. All watches with the same credentials and the same need of a leader share one stream.
//!
//! The first watch opens a stream, and the stream ends with its last watch. If it breaks, every watch on it gets an
//! error and must open a new one. The stream keeps no position: the watch passes its start revision.

use std::collections::{BTreeMap, HashMap};

use ferrite_client::pb::watch_request::RequestUnion;
use ferrite_client::{Client, pb};
use parking_lot::Mutex;
use tokio::sync::mpsc::{self, UnboundedReceiver, UnboundedSender, WeakUnboundedSender};
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::{Status, Streaming};

use crate::call::{Caller, strip_status};
use crate::leader::require_leader;

/// Maximum number of responses queued for a watch. A watch takes them at once, so this only covers short scheduling
/// delays.
const RESPONSES_MAX: usize = 64;

/// Queue of responses for one watch.
type Answers = mpsc::Sender<Result<pb::WatchResponse, Status>>;

/// A command to a stream's task. There are never more of them than watches.
enum Command {
    Join(i64, pb::WatchCreateRequest, Answers),
    Leave(i64),
}

#[derive(Default)]
struct Table {
    /// Streams by auth token, and by whether they require a leader. Each watch keeps the task of its stream alive.
    streams: HashMap<(Vec<u8>, bool), WeakUnboundedSender<Command>>,
    numbers: i64,
}

/// All streams.
pub struct UpstreamStreams {
    client: Client,
    table: Mutex<Table>,
}

/// A watch on a stream. Dropping it cancels the watch.
pub struct UpstreamWatch {
    number: i64,
    commands: UnboundedSender<Command>,
    answers: mpsc::Receiver<Result<pb::WatchResponse, Status>>,
}

impl Drop for UpstreamWatch {
    fn drop(&mut self) {
        let _ended = self.commands.send(Command::Leave(self.number));
    }
}

impl UpstreamWatch {
    /// Returns the next response; an error or `None` if the stream has ended.
    pub async fn next(&mut self) -> Result<Option<pb::WatchResponse>, Status> {
        self.answers.recv().await.transpose()
    }
}

impl UpstreamStreams {
    /// Creates an empty set of streams to these members.
    pub fn new(client: Client) -> Self {
        UpstreamStreams {
            client,
            table: Mutex::default(),
        }
    }

    /// Opens a watch with the caller's credentials.
    pub fn open_watch(
        &self,
        caller: &Caller,
        requires_leader: bool,
        create: pb::WatchCreateRequest,
    ) -> UpstreamWatch {
        let mut table = self.table.lock();
        table.numbers += 1;
        let number = table.numbers;
        let key = (caller.token().to_vec(), requires_leader);
        let known = table.streams.get(&key);
        let commands = match known.and_then(WeakUnboundedSender::upgrade) {
            Some(commands) => commands,
            None => {
                let (commands, asked) = mpsc::unbounded_channel();
                table.streams.retain(|_, line| line.strong_count() > 0);
                table.streams.insert(key, commands.downgrade());
                tokio::spawn(run(
                    self.client.clone(),
                    caller.clone(),
                    requires_leader,
                    asked,
                ));
                commands
            }
        };
        drop(table);
        let (answers, answered) = mpsc::channel(RESPONSES_MAX);
        // Cannot fail: the task lives as long as this sender.
        let _asked = commands.send(Command::Join(number, create, answers));
        UpstreamWatch {
            number,
            commands,
            answers: answered,
        }
    }
}

/// If the stream accepts no more requests, it is broken, and reading from it returns the error.
fn send(requests: &UnboundedSender<pb::WatchRequest>, union: RequestUnion) {
    let _broken = requests.send(pb::WatchRequest {
        request_union: Some(union),
    });
}

/// Runs one stream after the other, each when a watch needs it.
async fn run(
    client: Client,
    caller: Caller,
    requires_leader: bool,
    mut asked: UnboundedReceiver<Command>,
) {
    while let Some(command) = asked.recv().await {
        let mut watches = Watches::default();
        let (requests, queued) = mpsc::unbounded_channel();
        watches.obey(command, &requests);
        if watches.answers.is_empty() {
            continue;
        }
        let mut opened = caller.request(UnboundedReceiverStream::new(queued));
        if requires_leader {
            require_leader(&mut opened);
        }
        let mut stub = client.watch();
        let opened = stub.watch(opened);
        tokio::pin!(opened);
        // The member opens the stream only when it has a response. All watches may leave before that.
        let opened = loop {
            tokio::select! {
                opened = &mut opened => break opened,
                command = asked.recv() => match command {
                    Some(command) => watches.obey(command, &requests),
                    None => return,
                },
            }
        };
        let status = match opened {
            Ok(answers) => {
                let answers = answers.into_inner();
                match follow(&mut watches, &requests, answers, &mut asked).await {
                    Ok(()) => continue,
                    Err(status) => status,
                }
            }
            Err(status) => status,
        };
        watches.refuse(status);
    }
}

/// Runs a stream until it breaks. Returns `Ok` when it has no watches left.
async fn follow(
    watches: &mut Watches,
    requests: &UnboundedSender<pb::WatchRequest>,
    mut answers: Streaming<pb::WatchResponse>,
    asked: &mut UnboundedReceiver<Command>,
) -> Result<(), Status> {
    while !watches.answers.is_empty() {
        tokio::select! {
            command = asked.recv() => match command {
                Some(command) => watches.obey(command, requests),
                None => return Ok(()),
            },
            answer = answers.message() => match answer? {
                Some(answer) => watches.take(answer, requests).await,
                None => return Err(Status::unavailable("the member ended the stream")),
            },
        }
    }
    Ok(())
}

/// The watches on a stream.
#[derive(Default)]
struct Watches {
    /// Response queues by the number of their watch.
    answers: BTreeMap<i64, Answers>,
    /// The watch IDs by number, and the reverse. The endpoint chooses the IDs, because etcd's proxy ignores those of its clients.
    ids: BTreeMap<i64, i64>,
    numbers: BTreeMap<i64, i64>,
    /// The watch whose confirmation is awaited. There is only one, because a proxy confirms watches in any order.
    creating: Option<i64>,
    unsent: BTreeMap<i64, pb::WatchCreateRequest>,
}

impl Watches {
    fn obey(&mut self, command: Command, requests: &UnboundedSender<pb::WatchRequest>) {
        match command {
            Command::Join(number, create, answers) => {
                self.answers.insert(number, answers);
                self.unsent.insert(number, create);
                self.create_next(requests);
            }
            Command::Leave(number) => {
                self.answers.remove(&number);
                self.unsent.remove(&number);
                if let Some(watch_id) = self.ids.remove(&number) {
                    self.numbers.remove(&watch_id);
                    send(
                        requests,
                        RequestUnion::CancelRequest(pb::WatchCancelRequest { watch_id }),
                    );
                }
            }
        }
    }

    fn create_next(&mut self, requests: &UnboundedSender<pb::WatchRequest>) {
        if self.creating.is_none()
            && let Some((number, create)) = self.unsent.pop_first()
        {
            self.creating = Some(number);
            send(requests, RequestUnion::CreateRequest(create));
        }
    }

    async fn take(
        &mut self,
        answer: pb::WatchResponse,
        requests: &UnboundedSender<pb::WatchRequest>,
    ) {
        let number = match answer.created {
            true => self.creating.take(),
            false => self.numbers.get(&answer.watch_id).copied(),
        };
        let Some(number) = number else { return };
        self.create_next(requests);
        let is_over = answer.canceled;
        if answer.created && !is_over {
            self.ids.insert(number, answer.watch_id);
            self.numbers.insert(answer.watch_id, number);
        }
        let is_delivered = match self.answers.get(&number) {
            Some(answers) => answers.send(Ok(answer)).await.is_ok(),
            None => false,
        };
        if is_over || !is_delivered {
            self.obey(Command::Leave(number), requests);
        }
    }

    fn refuse(&mut self, status: Status) {
        // A status with a source is a transport error, not a member's response. Report it as `Unavailable`, so that
        // the watch reconnects.
        let broken = std::error::Error::source(&status).is_some();
        let status = match broken {
            true => Status::unavailable(status.message()),
            false => strip_status(&status),
        };
        for answers in std::mem::take(&mut self.answers).into_values() {
            let _full = answers.try_send(Err(status.clone()));
        }
    }
}
