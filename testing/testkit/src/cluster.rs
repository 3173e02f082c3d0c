//! A cluster of members, and the operations on the cluster as a whole.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ferrite_client::tls::secret::{self, Holder, SecretFile, SecretUse};
use ferrite_client::tls::{ClientTls, TlsInfo};
use ferrite_client::{Client, Config, pb};
use ferrite_conditions::{Link, Relays, SlowDisk};
use ferrite_launch::{MemberSpec, bootstrap_flags, loopback_url};

use crate::member::State;
use crate::{Member, Ports, ServerKind, WAIT_TIMEOUT, eventually, set_up};

/// How many bytes of each member's log a failing test prints.
const TAIL_BYTES: u64 = 4_000;
/// A member whose status takes longer counts as not answering.
const STATUS_TIMEOUT: Duration = Duration::from_secs(5);
/// The sync time of a network disk in a cloud.
const CLOUD_SYNC: Duration = Duration::from_millis(5);
/// The delay between two zones of a cloud, in each direction.
const CLOUD_DELAY: Duration = Duration::from_millis(1);

/// The settings of a cluster that is not built yet.
#[derive(Debug, Clone)]
pub struct Builder {
    kinds: Vec<ServerKind>,
    token: String,
    heartbeat_ms: u64,
    election_ms: u64,
    snapshot_count: Option<u64>,
    catchup_entries: Option<u64>,
    extra: Vec<(Option<ServerKind>, String)>,
    extra_at: Vec<(usize, String)>,
    data_from: Vec<Option<PathBuf>>,
    encrypted_peers: bool,
    tls: Option<Arc<ClientTls>>,
    secret: Option<Arc<tempfile::TempPath>>,
    variables: Vec<(String, String)>,
    descriptors: Option<u64>,
    relay_delay: Option<Duration>,
    sync_time: Option<Duration>,
    has_faulty_reads: bool,
}

impl Builder {
    /// Runs this many Ferrite members.
    #[must_use]
    pub fn members(mut self, count: usize) -> Self {
        self.kinds = vec![ServerKind::Ferrite; count];
        self
    }

    /// Runs members of these kinds, in this order.
    #[must_use]
    pub fn kinds(mut self, kinds: &[ServerKind]) -> Self {
        self.kinds = kinds.to_vec();
        self
    }

    /// Sets the cluster token.
    #[must_use]
    pub fn token(mut self, token: &str) -> Self {
        token.clone_into(&mut self.token);
        self
    }

    /// Sets the heartbeat interval in milliseconds.
    #[must_use]
    pub fn heartbeat_ms(mut self, milliseconds: u64) -> Self {
        self.heartbeat_ms = milliseconds;
        self
    }

    /// Sets the election timeout in milliseconds.
    #[must_use]
    pub fn election_ms(mut self, milliseconds: u64) -> Self {
        self.election_ms = milliseconds;
        self
    }

    /// Sets the number of entries between two snapshots.
    #[must_use]
    pub fn snapshot_count(mut self, entries: u64) -> Self {
        self.snapshot_count = Some(entries);
        self
    }

    /// Sets the number of entries kept in the log after a snapshot; only Ferrite has this flag.
    #[must_use]
    pub fn catchup_entries(mut self, entries: u64) -> Self {
        self.catchup_entries = Some(entries);
        self
    }

    /// Adds arguments for every member.
    #[must_use]
    pub fn extra_args(mut self, arguments: &[&str]) -> Self {
        let all = arguments.iter().map(|text| (None, (*text).to_owned()));
        self.extra.extend(all);
        self
    }

    /// Adds arguments for the members of one kind.
    #[must_use]
    pub fn extra_args_of(mut self, kind: ServerKind, arguments: &[&str]) -> Self {
        let some = arguments
            .iter()
            .map(|text| (Some(kind), (*text).to_owned()));
        self.extra.extend(some);
        self
    }

    /// Adds arguments for one member.
    #[must_use]
    pub fn extra_args_at(mut self, index: usize, arguments: &[&str]) -> Self {
        let some = arguments.iter().map(|text| (index, (*text).to_owned()));
        self.extra_at.extend(some);
        self
    }

    /// Sets an environment variable for every member.
    #[must_use]
    pub fn variable(mut self, name: &str, value: &str) -> Self {
        self.variables.push((name.to_owned(), value.to_owned()));
        self
    }

    /// Limits the number of open files of each member.
    #[must_use]
    pub fn descriptors(mut self, limit: u64) -> Self {
        self.descriptors = Some(limit);
        self
    }

    /// Uses `https://` between members; the certificates come with [`Builder::extra_args`].
    #[must_use]
    pub fn encrypted_peers(mut self) -> Self {
        self.encrypted_peers = true;
        self
    }

    /// Uses `https://` between clients and members; the kit's own clients connect with `tls`.
    #[must_use]
    pub fn encrypted_clients(mut self, tls: Arc<ClientTls>) -> Self {
        self.tls = Some(tls);
        self
    }

    /// Gives the members of Ferrite and the witnesses one [`Cluster::secret_file`], and all members `https://` URLs. The kit's own
    /// clients are root.
    ///
    /// # Panics
    /// If the file cannot be written.
    #[must_use]
    pub fn cluster_secret(mut self) -> Self {
        let file = tempfile::NamedTempFile::new()
            .expect("a temporary file")
            .into_temp_path();
        let text = secret::generate().expect("a secret");
        std::fs::write(&file, text + "\n").expect("the secret is written");
        let path = file.display().to_string();
        let flag = format!("--cluster-secret-file={path}");
        let kinds = [ServerKind::Ferrite, ServerKind::Witness];
        self.extra
            .extend(kinds.map(|kind| (Some(kind), flag.clone())));
        let info = TlsInfo {
            secret: Some(SecretUse::new(&SecretFile::new(&path), Holder::Root)),
            ..TlsInfo::default()
        };
        self.secret = Some(Arc::new(file));
        let tls = ClientTls::new(&info, &["h2"]).expect("a usable secret");
        self.encrypted_peers().encrypted_clients(Arc::new(tls))
    }

    /// Connects the members through [`Cluster::relays`] without a delay.
    #[must_use]
    pub fn partitionable(self) -> Self {
        self.relayed(Duration::ZERO)
    }

    /// Connects the members through [`Cluster::relays`], which delay all data by `delay` in each direction.
    #[must_use]
    pub fn relayed(mut self, delay: Duration) -> Self {
        self.relay_delay = Some(delay);
        self
    }

    /// Adds this time to each sync of each member. [`Member::set_sync_time`] changes it.
    #[must_use]
    pub fn sync_time(mut self, sync_time: Duration) -> Self {
        self.sync_time = Some(sync_time);
        self
    }

    /// Gives the members disks on which [`Member::fail_reads`] works.
    #[must_use]
    pub fn faulty_reads(mut self) -> Self {
        self.has_faulty_reads = true;
        self
    }

    fn disk(&self) -> Option<SlowDisk> {
        let disk = match self.has_faulty_reads {
            true => SlowDisk::with_faulty_reads(self.sync_time.unwrap_or_default()),
            false => SlowDisk::new(self.sync_time?),
        };
        Some(disk.expect("a slow disk"))
    }

    /// Gives the members the disks and the network of a cloud: syncs of 5 ms, and relays with a delay of 1 ms.
    #[must_use]
    pub fn in_cloud(self) -> Self {
        self.sync_time(CLOUD_SYNC).relayed(CLOUD_DELAY)
    }

    /// Copies a data directory to a member before its first start.
    #[must_use]
    pub fn data_from(mut self, index: usize, dir: &Path) -> Self {
        if self.data_from.len() <= index {
            self.data_from.resize(index + 1, None);
        }
        self.data_from[index] = Some(dir.to_owned());
        self
    }

    /// Creates directories and reserves ports; starts no process.
    ///
    /// # Panics
    /// If the directories cannot be created, or the kernel does not support [`Builder::sync_time`].
    #[must_use]
    pub fn build(self) -> Cluster {
        let dir = tempfile::Builder::new()
            .prefix("ferrite-testkit-")
            .tempdir()
            .expect("a temporary folder can be made");
        let mut ports = Ports::default();
        let relays = (self.relay_delay).map(|delay| Relays::new(delay).expect("relays start"));
        // Each member, and the peer URL on which it listens.
        let urls: Vec<(MemberSpec, String)> = (0..self.kinds.len())
            .map(|index| {
                let client_url = loopback_url(ports.take(), self.tls.is_some());
                let real = ports.take();
                let advertised = match &relays {
                    Some(relays) => {
                        let port = ports.take();
                        relays.add(index, port, real).expect("the port is reserved");
                        port
                    }
                    None => real,
                };
                let spec = MemberSpec {
                    name: format!("m{index}"),
                    client_url,
                    peer_url: loopback_url(advertised, self.encrypted_peers),
                };
                (spec, loopback_url(real, self.encrypted_peers))
            })
            .collect();
        let mut shared = bootstrap_flags(urls.iter().map(|(spec, _)| spec), &self.token);
        shared.push(format!("--heartbeat-interval={}", self.heartbeat_ms));
        shared.push(format!("--election-timeout={}", self.election_ms));
        shared.extend(self.snapshot_count.map(|n| format!("--snapshot-count={n}")));
        let members = self
            .kinds
            .iter()
            .zip(urls)
            .enumerate()
            .map(|(index, (kind, (spec, listen)))| {
                let data_dir = dir.path().join(&spec.name);
                if let Some(Some(from)) = self.data_from.get(index) {
                    crate::DirSnapshot::copy(from, &data_dir);
                }
                let flags = [spec.flags_behind_relay(&data_dir, &listen), shared.clone()].concat();
                let mut arguments: Vec<_> = flags.into_iter().map(|flag| (None, flag)).collect();
                if let Some(entries) = self.catchup_entries {
                    let argument = format!("--snapshot-catchup-entries={entries}");
                    let kinds = [ServerKind::Ferrite, ServerKind::PreviousFerrite];
                    arguments.extend(kinds.map(|kind| (Some(kind), argument.clone())));
                }
                arguments.extend(self.extra.iter().cloned());
                let own = self.extra_at.iter().filter(|(at, _)| *at == index);
                arguments.extend(own.map(|(_, argument)| (None, argument.clone())));
                Member {
                    index,
                    spec,
                    data_dir,
                    log_dir: dir.path().to_owned(),
                    variables: self.variables.clone(),
                    client_threads: client_threads(index),
                    descriptors: self.descriptors,
                    disk: self.disk(),
                    arguments,
                    state: Mutex::new(State {
                        kind: *kind,
                        child: None,
                        paused: false,
                        runs: 0,
                        more: Vec::new(),
                    }),
                }
            })
            .collect();
        Cluster {
            members,
            dir,
            tls: self.tls,
            secret: self.secret,
            relays,
            _ports: ports,
        }
    }

    /// Builds the cluster, starts every member and waits until each serves clients.
    ///
    /// # Panics
    /// If a member does not serve within [`WAIT_TIMEOUT`].
    pub async fn start(self) -> Cluster {
        let has_data = !self.data_from.is_empty();
        let cluster = self.build();
        if has_data {
            // A start from existing data is behaviour under test, and no set-up.
            cluster.start_all().await;
            return cluster;
        }
        cluster.members.iter().for_each(Member::start);
        for member in &cluster.members {
            let what = format!("new member {} ({:?}) serves", member.index, member.kind());
            set_up(&what, WAIT_TIMEOUT, async || member.probe_ready()).await;
        }
        cluster
    }
}

/// Chooses a member's number of client threads from the name of the test and the seed of the run, whatever the machine's cores.
fn client_threads(member: usize) -> u64 {
    let mut hasher = DefaultHasher::new();
    let seed = std::env::var_os("FERRITE_SEED").or(std::env::var_os("FERRITE_FIRST_SEED"));
    (std::thread::current().name(), seed, member).hash(&mut hasher);
    1 + hasher.finish() % 8
}

/// A cluster on loopback; dropping it kills the members.
#[derive(Debug)]
pub struct Cluster {
    members: Vec<Member>,
    dir: tempfile::TempDir,
    tls: Option<Arc<ClientTls>>,
    secret: Option<Arc<tempfile::TempPath>>,
    relays: Option<Relays>,
    _ports: Ports,
}

impl Cluster {
    /// One Ferrite member with the server's default timings, unless the builder is told otherwise.
    #[must_use]
    pub fn builder() -> Builder {
        Builder {
            kinds: vec![ServerKind::Ferrite],
            token: "testkit".to_owned(),
            heartbeat_ms: 100,
            election_ms: 1000,
            snapshot_count: None,
            catchup_entries: None,
            extra: Vec::new(),
            extra_at: Vec::new(),
            data_from: Vec::new(),
            encrypted_peers: false,
            tls: None,
            secret: None,
            variables: Vec::new(),
            descriptors: None,
            relay_delay: None,
            sync_time: None,
            has_faulty_reads: false,
        }
    }

    /// The file of the cluster secret.
    ///
    /// # Panics
    /// Without [`Builder::cluster_secret`].
    #[must_use]
    pub fn secret_file(&self) -> &Path {
        self.secret.as_deref().expect("a cluster secret")
    }

    /// The member with this index.
    ///
    /// # Panics
    /// If there is none.
    #[must_use]
    pub fn member(&self, index: usize) -> &Member {
        &self.members[index]
    }

    /// All members.
    #[must_use]
    pub fn members(&self) -> &[Member] {
        &self.members
    }

    /// A directory for the test's own files, removed with the cluster.
    #[must_use]
    pub fn scratch(&self) -> &Path {
        self.dir.path()
    }

    /// The client endpoints of all members with data.
    #[must_use]
    pub fn endpoints(&self) -> Vec<String> {
        self.members
            .iter()
            .filter(|member| !member.kind().is_witness())
            .map(|m| m.endpoint().to_owned())
            .collect()
    }

    /// Starts every member that is down and waits until all serve clients.
    ///
    /// # Panics
    /// If a member does not serve within [`WAIT_TIMEOUT`].
    pub async fn start_all(&self) {
        for member in &self.members {
            if member.pid().is_none() {
                member.start();
            }
        }
        for member in &self.members {
            member.ready(WAIT_TIMEOUT).await;
        }
    }

    /// The flag `--initial-cluster` with these members.
    #[must_use]
    pub fn initial_cluster(&self, members: &[usize]) -> String {
        let members = members.iter().map(|index| self.member(*index));
        let pairs = members.map(|member| format!("{}={}", member.name(), member.peer_url()));
        format!("--initial-cluster={}", pairs.collect::<Vec<_>>().join(","))
    }

    /// The flags of a further member, which the test has added to the cluster.
    #[must_use]
    pub fn join_flags(&self, new: &MemberSpec) -> Vec<String> {
        let others = self.initial_cluster(&Vec::from_iter(0..self.members.len()));
        let mut flags = new.flags(&self.scratch().join(&new.name));
        flags.push(format!("{others},{}={}", new.name, new.peer_url));
        flags.push("--initial-cluster-state=existing".to_owned());
        flags
    }

    /// A client that knows one member only.
    #[must_use]
    pub fn client(&self, index: usize) -> Client {
        client_of(self.config(vec![self.members[index].endpoint().to_owned()]))
    }

    /// A client that knows all members and fails over between them.
    #[must_use]
    pub fn client_all(&self) -> Client {
        client_of(self.config(self.endpoints()))
    }

    /// The client configuration for these endpoints.
    pub(crate) fn config(&self, endpoints: Vec<String>) -> Config {
        let mut config = Config::new(endpoints);
        config.tls.clone_from(&self.tls);
        config
    }

    /// The status of each running member, by index; members that do not answer are left out.
    pub async fn statuses(&self) -> Vec<(usize, pb::StatusResponse)> {
        let mut statuses = Vec::new();
        for member in self.members.iter().filter(|member| member.serving()) {
            let asked = self.client(member.index);
            if let Ok(Ok(status)) = tokio::time::timeout(STATUS_TIMEOUT, asked.status()).await {
                statuses.push((member.index, status));
            }
        }
        statuses
    }

    /// Waits until every running member names the same leader in the same term, and the leader agrees. Returns its
    /// index.
    ///
    /// # Panics
    /// If that takes longer than [`WAIT_TIMEOUT`].
    pub async fn leader(&self) -> usize {
        self.leader_and_term().await.0
    }

    /// Like [`Cluster::leader`], and returns the term as well.
    ///
    /// # Panics
    /// If that takes longer than [`WAIT_TIMEOUT`].
    pub async fn leader_and_term(&self) -> (usize, u64) {
        eventually(
            "all serving members agree on a leader",
            WAIT_TIMEOUT,
            async || {
                let serving = self.members.iter().filter(|m| m.serving()).count();
                let statuses = self.statuses().await;
                let (_, first) = statuses.first()?;
                let agreed = statuses.len() == serving
                    && first.leader != 0
                    && statuses.iter().all(|(_, status)| {
                        status.leader == first.leader && status.raft_term == first.raft_term
                    });
                let leader = statuses.iter().find(|(_, status)| {
                    status.header.as_ref().map(|header| header.member_id) == Some(first.leader)
                })?;
                agreed.then_some((leader.0, first.raft_term))
            },
        )
        .await
    }

    /// Moves leadership to a member and waits until all members agree on it.
    ///
    /// # Panics
    /// If that does not happen in time.
    pub async fn move_leader(&self, to: usize) {
        eventually("leadership moves", WAIT_TIMEOUT, async || {
            let leader = self.leader().await;
            if leader == to {
                return Some(());
            }
            let target_id = self
                .statuses()
                .await
                .into_iter()
                .find(|(index, _)| *index == to)
                .and_then(|(_, status)| status.header)?
                .member_id;
            let request = pb::MoveLeaderRequest { target_id };
            let _ = self.client(leader).maintenance().move_leader(request).await;
            None
        })
        .await;
    }

    /// Cuts the links between these members and the others, in both directions; clients still reach every member.
    ///
    /// # Panics
    /// Without [`Builder::relayed`], or if a member does not answer. Links with TLS are not cut.
    pub async fn partition(&self, some: &[usize]) {
        let others = (0..self.members.len()).filter(|index| !some.contains(index));
        self.cut_links(some, &others.collect::<Vec<_>>()).await;
    }

    /// Like [`Cluster::partition`], but cuts only the links to the members in `others`.
    ///
    /// # Panics
    /// As [`Cluster::partition`].
    pub async fn cut_links(&self, some: &[usize], others: &[usize]) {
        let mut links = Vec::new();
        for (&one, &other) in some
            .iter()
            .flat_map(|one| std::iter::repeat(one).zip(others))
        {
            links.extend([self.link(one, other).await, self.link(other, one).await]);
        }
        self.relays().cut(links);
    }

    /// The connections that the member `from` opens to the member `to`.
    ///
    /// # Panics
    /// If the member `from` does not answer.
    pub async fn link(&self, from: usize, to: usize) -> Link {
        let from_id = eventually("the member tells its ID", WAIT_TIMEOUT, async || {
            Some(self.client(from).status().await.ok()?.header?.member_id)
        })
        .await;
        Link { from_id, to }
    }

    /// Makes the peer URL of a member refuse new connections. Its open connections stay.
    ///
    /// # Panics
    /// Without [`Builder::relayed`].
    pub fn refuse_peer_connections(&self, member: usize) {
        self.relays().refuse(member);
    }

    /// Ends all faults of the relays.
    ///
    /// # Panics
    /// Without [`Builder::relayed`].
    pub fn heal(&self) {
        self.relays().heal();
    }

    /// The relays in front of the peer ports. Their numbers are the indexes of the members.
    ///
    /// # Panics
    /// Without [`Builder::relayed`].
    #[must_use]
    pub fn relays(&self) -> &Relays {
        self.relays.as_ref().expect("built with `relayed`")
    }

    /// Waits until each running member answers a linearizable read; returns the newest revision seen.
    ///
    /// # Panics
    /// If that takes longer than [`WAIT_TIMEOUT`].
    pub async fn wait_healthy(&self) -> i64 {
        let mut newest = 0;
        for member in self.members.iter().filter(|member| member.serving()) {
            let what = format!("member {} answers a linearizable read", member.index);
            let client = self.client(member.index);
            let revision = eventually(&what, WAIT_TIMEOUT, async || {
                if let Some(status) = member.exited() {
                    panic!("member {} ended with {status}", member.index);
                }
                let request = pb::RangeRequest {
                    key: "health".into(),
                    ..Default::default()
                };
                let response = client.kv().range(request).await.ok()?.into_inner();
                response.header.map(|header| header.revision)
            })
            .await;
            newest = newest.max(revision);
        }
        newest
    }

    /// The hash of the key space at a revision (0: the newest), which must be equal on every running member.
    ///
    /// # Panics
    /// If the hashes differ, or a member does not answer.
    pub async fn hash_kv_all(&self, revision: i64) -> u32 {
        let newest = self.wait_healthy().await;
        let revision = if revision == 0 { newest } else { revision };
        // A hash covers the revisions since the last compaction, and an automatic one may come between two calls.
        let hashes = eventually("the hashes are comparable", WAIT_TIMEOUT, async || {
            let (mut hashes, mut compactions) = (Vec::new(), Vec::new());
            for member in self.members.iter().filter(|member| member.serving()) {
                let response =
                    crate::calls::try_hash_kv(&self.client(member.index), revision).await;
                let response = response
                    .unwrap_or_else(|status| panic!("HashKV of member {}: {status}", member.index))
                    .into_inner();
                hashes.push((member.index, member.kind(), response.hash));
                compactions.push(response.compact_revision);
            }
            let is_comparable = compactions.iter().min() == compactions.iter().max();
            (is_comparable || hashes.iter().all(|it| it.2 == hashes[0].2)).then_some(hashes)
        })
        .await;
        // A repair would hide the difference.
        let repaired = (self.members.iter()).find(|it| it.log_contains(crate::DATA_DIFFERS));
        assert_eq!(repaired.map(Member::index), None, "a member has differed");
        let first = hashes.first().expect("a member serves").2;
        assert!(
            hashes.iter().all(|(_, _, hash)| *hash == first),
            "HashKV at revision {revision} differs: {hashes:?}"
        );
        first
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if std::thread::panicking() {
            for member in &self.members {
                let state = match (member.pid(), member.serving()) {
                    (None, _) => "down",
                    (_, true) => "running",
                    (_, false) => "paused",
                };
                eprintln!(
                    "--- member {} ({:?}, {state}), end of its log:\n{}",
                    member.index,
                    member.kind(),
                    member.log_tail(TAIL_BYTES)
                );
            }
            if std::env::var_os("FERRITE_KEEP").is_some() {
                for member in &self.members {
                    member.kill9();
                }
                self.dir.disable_cleanup(true);
                eprintln!(
                    "--- data and logs are kept in {}",
                    self.dir.path().display()
                );
            }
        }
    }
}

fn client_of(config: Config) -> Client {
    Client::new(config).expect("loopback endpoints are good")
}
