//! The kinds of cluster, as data.

use std::sync::Arc;
use std::time::Duration;

use ferrite_testkit::tls::ClientTls;
use ferrite_testkit::{Client, ClientConfig, ServerKind};

use crate::net;

/// The election timeout of all members.
pub const ELECTION_MS: u64 = 500;

/// What one machine runs.
#[derive(Clone, Copy, Debug)]
pub struct Member {
    pub program: ServerKind,
    priority: Option<u32>,
}

impl Member {
    fn parse(word: &str) -> Self {
        let (name, priority) = word.split_once(':').unzip();
        let program = match name.unwrap_or(word) {
            "ferrite" => ServerKind::Ferrite,
            "witness" => ServerKind::Witness,
            "etcd-3.6" => ServerKind::Etcd36,
            "etcd-3.7" => ServerKind::Etcd,
            other => panic!("{other:?} is no program: see docs/contribute/testing.md"),
        };
        let priority = priority.map(|it| it.parse().expect("a priority is a number"));
        Self { program, priority }
    }

    /// Whether it is a member of etcd.
    pub fn is_etcd(self) -> bool {
        matches!(self.program, ServerKind::Etcd | ServerKind::Etcd36)
    }
}

/// A kind of cluster.
#[derive(Clone, Debug)]
pub struct Kind {
    pub members: Vec<Member>,
    /// With `--join`: the number of voters. The other machines are spares.
    pub join_size: Option<usize>,
    /// More flags for every member.
    pub flags: Vec<String>,
    /// How clients connect if all URLs have `https://`. The flags then name the certificates.
    pub tls: Option<Arc<ClientTls>>,
    /// Whether the clients ask for serializable reads.
    pub reads_locally: bool,
    /// Whether the test has time for expensive faults.
    pub is_long: bool,
}

impl Kind {
    /// A cluster with static flags. Each word is a program, and `:N` after it sets `--leader-priority`.
    pub fn of(members: &str) -> Self {
        let members: Vec<Member> = members.split_whitespace().map(Member::parse).collect();
        assert!((1..=net::BYSTANDERS).contains(&members.len()));
        Self {
            members,
            join_size: None,
            flags: Vec::new(),
            tls: None,
            reads_locally: false,
            is_long: false,
        }
    }

    /// The number of members with data.
    pub fn copies(&self) -> usize {
        (self.members.iter().filter(|it| !it.program.is_witness())).count()
    }

    /// The flags of a machine, except its name and its directory.
    pub fn arguments(&self, at: usize) -> Vec<String> {
        let peer_url = |at| self.peer_url(at);
        let (client, peer) = (self.client_url(at), peer_url(at));
        let mut arguments = vec![
            format!("--listen-client-urls={client}"),
            format!("--advertise-client-urls={client}"),
            format!("--listen-peer-urls={peer}"),
            format!("--initial-advertise-peer-urls={peer}"),
            format!("--heartbeat-interval={}", ELECTION_MS / 10),
            format!("--election-timeout={ELECTION_MS}"),
            // A member that misses two seconds often needs a snapshot.
            "--snapshot-count=50".to_owned(),
            "--snapshot-catchup-entries=10".to_owned(),
            "--max-wals=2".to_owned(),
        ];
        let list =
            |item: &dyn Fn(usize) -> String| Vec::from_iter((0..self.members.len()).map(item));
        match self.join_size {
            Some(size) => arguments.extend([
                format!("--join={}", list(&peer_url).join(",")),
                format!("--join={}", list(&|at| self.second_peer_url(at)).join(",")),
                format!("--join={}", bystander_url(0, 2380)),
                "--initial-cluster-token=production".to_owned(),
                format!("--cluster-size={size}"),
                "--auto-init".to_owned(),
            ]),
            None => {
                let named = list(&|at| format!("m{at}={}", peer_url(at)));
                arguments.push(format!("--initial-cluster={}", named.join(",")));
            }
        }
        arguments.extend((self.members[at].priority).map(|it| format!("--leader-priority={it}")));
        arguments.extend(self.flags.iter().cloned());
        arguments
    }

    /// The client URL of a machine.
    pub fn client_url(&self, at: usize) -> String {
        self.url(at, 2379)
    }

    /// The peer URL at which a machine begins.
    pub fn peer_url(&self, at: usize) -> String {
        self.url(at, 2380)
    }

    /// The peer URL of a machine whose address has changed. Its client URL stays.
    pub fn second_peer_url(&self, at: usize) -> String {
        self.url(at, 2390)
    }

    fn url(&self, at: usize, port: u16) -> String {
        let scheme = if self.tls.is_some() { "https" } else { "http" };
        format!("{scheme}://{}:{port}", net::address(at))
    }

    /// A client of one machine, with a time limit for each call.
    pub fn client(&self, at: usize, limit: Duration) -> Client {
        let mut config = ClientConfig::new([self.client_url(at)]);
        (config.call_timeout, config.tls) = (Some(limit), self.tls.clone());
        Client::new(config).expect("a valid endpoint")
    }
}

/// A URL of one of the bystanders. The first has the usual ports.
pub fn bystander_url(number: usize, port: usize) -> String {
    format!(
        "http://{}:{}",
        net::address(net::BYSTANDERS),
        port + 2 * number
    )
}
