//! The comparison of Ferrite behind its `grpc-proxy` with etcd itself: a client of the proxy gets what a client of a member gets.

use ferrite_testkit::{Member, Ports, TestProcess};

use crate::answer::Answer;
use crate::exceptions::WatchOutput;
use crate::step::Call;
use crate::streams::WatchItem;

/// How the clients reach Ferrite's member.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Route {
    /// They connect to the member.
    Direct,
    /// They connect to `etcd grpc-proxy`.
    Proxy,
}

/// A proxy in front of one member.
#[derive(Debug)]
pub(crate) struct Proxy {
    pub address: String,
    _process: TestProcess,
    _ports: Ports,
}

impl Proxy {
    /// Starts the proxy. It advertises no address, so that it lists the real members.
    pub async fn start(member: &Member) -> Self {
        let mut ports = Ports::default();
        let address = format!("127.0.0.1:{}", ports.take());
        let arguments = [
            "grpc-proxy",
            "start",
            &format!("--listen-addr={address}"),
            &format!("--endpoints={}", member.endpoint()),
            "--advertise-client-url=",
        ];
        let (program, log) = (
            member.kind().server(),
            member.data_dir().with_file_name("proxy.log"),
        );
        let process = TestProcess::start(&program, &arguments, &[], &log, "started gRPC proxy");
        Proxy {
            _process: process.await,
            address,
            _ports: ports,
        }
    }
}

/// Returns the call that both servers get in place of this one; `None` if the proxy does not serve it (`docs/run/proxy.md`).
pub(crate) fn comparable(call: Call) -> Option<Call> {
    match call {
        Call::MemberPromote(_) | Call::Progress { .. } => None,
        // The age of a cached response is not determined.
        Call::Range(mut request) | Call::Streamed(mut request) => {
            request.serializable = false;
            Some(Call::Range(request))
        }
        call => Some(call),
    }
}

/// The proxy refuses a watcher without asking a member for a header.
pub(crate) fn ignore_header_of_refusal(answer: &mut Answer) {
    if let Answer::Watch(response) = answer
        && response.canceled
    {
        response.header = None;
    }
}

/// Removes what a shared watch changes in the output of its watchers. Their events are divided into responses as those of that watch
/// are, without fragments. A cancellation has the header of the watcher's last response.
pub(crate) fn level_output(output: &mut WatchOutput) {
    for heard in output.values_mut() {
        heard.retain(|item| !matches!(item, WatchItem::End { .. }));
        for item in heard {
            if let WatchItem::Canceled(response) = item {
                response.header = None;
            }
        }
    }
}
