//! Starts the processes of the floor, and sends them requests with the sizes and rates of Kubernetes.

use std::collections::HashMap;
use std::process::Command;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use ferrite_launch::Process;
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;
use tonic::Status;

use super::HEAD_BYTES;
use crate::closed_loop::Outcome;
use crate::error::{Error, Result};
use crate::fixed_rate;
use crate::kubernetes::{KINDS, Size};
use crate::servers::{Conditions, READY_MAX, Surroundings, free_ports};

/// The callers that wait, by the number of their request, and the next number.
type Waiting = Arc<Mutex<(HashMap<u64, oneshot::Sender<()>>, u64)>>;

/// Three running members, and a connection to their leader.
pub(crate) struct Floor {
    members: Vec<Process>,
    requests: mpsc::UnboundedSender<Vec<u8>>,
    waiting: Waiting,
    _connection: JoinSet<std::io::Result<()>>,
    _surroundings: Surroundings,
}

impl Floor {
    /// Starts the members, and waits until they acknowledge a write.
    pub(crate) async fn start(conditions: Conditions) -> Result<Self> {
        let surroundings = Surroundings::new(conditions)?;
        let program = std::env::current_exe().map_err(Error::io("finding this program"))?;
        let ports = free_ports(5)?;
        let mut followers = Vec::new();
        for index in 1..3 {
            let port = surroundings.advertise(index, ports[index], ports[index + 2])?;
            followers.push(port.to_string());
        }
        let mut members = Vec::new();
        for (index, port) in ports[..3].iter().enumerate() {
            let mut command = Command::new(&program);
            command.args(["floor-member", "--port", &port.to_string(), "--log"]);
            command.arg(surroundings.dir().join(index.to_string()));
            if index == 0 {
                command.args(["--followers", &followers.join(",")]);
            }
            members.push(surroundings.spawn(command)?);
        }
        let (mut responses, mut outgoing) = {
            let (from, to) = connect(ports[0]).await?.into_split();
            (BufReader::new(from), to)
        };
        let (requests, mut queued) = mpsc::unbounded_channel::<Vec<u8>>();
        let waiting = Waiting::default();
        let mut connection = JoinSet::new();
        connection.spawn(async move {
            while let Some(request) = queued.recv().await {
                outgoing.write_all(&request).await?;
            }
            Ok(())
        });
        let callers = Arc::clone(&waiting);
        connection.spawn(async move {
            loop {
                let number = responses.read_u64_le().await?;
                let mut callers = callers.lock().unwrap_or_else(PoisonError::into_inner);
                if let Some(caller) = callers.0.remove(&number) {
                    let _timed_out = caller.send(());
                }
            }
        });
        let floor = Floor {
            members,
            requests,
            waiting,
            _connection: connection,
            _surroundings: surroundings,
        };
        match tokio::time::timeout(READY_MAX, floor.call(1)).await {
            Ok(Ok(())) => Ok(floor),
            _ => Err(Error::msg("the floor does not acknowledge a write")),
        }
    }

    /// Process IDs.
    pub(crate) fn pids(&self) -> Vec<u32> {
        self.members.iter().map(|member| member.id()).collect()
    }

    /// Sends the requests of a cluster of this size for `duration`. Returns the outcomes in the order of [`KINDS`], then that of reads.
    pub(crate) async fn run(&self, size: Size, duration: Duration) -> Vec<Outcome> {
        let calls = |per_second: f64, bytes: usize| {
            fixed_rate::run(per_second, duration, move |_| self.call(bytes))
        };
        let [a, b, c, d] = KINDS.map(|kind| calls(size.writes_per_second(kind), kind.bytes));
        <[Outcome; 5]>::from(tokio::join!(a, b, c, d, calls(size.reads_per_second(), 0))).into()
    }

    /// Sends a write of `bytes`, or a read for zero.
    fn call(&self, bytes: usize) -> impl Future<Output = std::result::Result<(), Status>> + use<> {
        let (caller, response) = oneshot::channel();
        let mut waiting = self.waiting.lock().unwrap_or_else(PoisonError::into_inner);
        waiting.1 += 1;
        let number = waiting.1;
        waiting.0.insert(number, caller);
        let mut request = [number.to_le_bytes(), (bytes as u64).to_le_bytes()].concat();
        request.resize(HEAD_BYTES + bytes, 1);
        // Without a connection, the call fails at its time limit.
        let _closed = self.requests.send(request);
        async { response.await.map_err(|_| Status::unavailable("ended")) }
    }
}

async fn connect(port: u16) -> Result<TcpStream> {
    let attempts = async {
        loop {
            match TcpStream::connect(("127.0.0.1", port)).await {
                Ok(stream) => return stream,
                Err(_not_started) => tokio::time::sleep(Duration::from_millis(10)).await,
            }
        }
    };
    let stream = tokio::time::timeout(READY_MAX, attempts).await;
    let stream = stream.map_err(|_| Error::msg("the floor does not listen"))?;
    (stream.set_nodelay(true)).map_err(Error::io("connecting to the floor"))?;
    Ok(stream)
}
