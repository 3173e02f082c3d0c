//! Servers under test: started on ephemeral loopback ports with data in a temporary folder, gone when
//! dropped, and gone too when this program is killed.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use ferrite_conditions::{Relays, SlowDisk};
use ferrite_launch::{
    self as launch, MemberSpec, Process, SIGTERM, bootstrap_flags, kill_with_parent, loopback_url,
};
use ferrite_proto::etcdserverpb as pb;

use crate::client::Client;
use crate::error::{Error, Result};

/// How long a cluster may take until it serves.
pub(crate) const READY_MAX: Duration = Duration::from_secs(180);
/// How long a member may take to end when told to.
const STOP_MAX: Duration = Duration::from_secs(30);
/// Both servers run with their defaults but for this: 64 GiB, so that no run fills the database.
const QUOTA_BYTES: u64 = 64 << 30;

/// A server program and what the tables call it.
#[derive(Clone, Debug)]
pub struct Program {
    /// Its name in tables.
    pub name: &'static str,
    /// The executable.
    pub path: PathBuf,
    /// The disk and the network of its members.
    pub conditions: Conditions,
    /// Arguments before the flags that each member gets.
    pub arguments: Vec<String>,
}

/// The disk, the network and the processors of the members.
#[derive(Clone, Copy, Debug, clap::Args)]
pub struct Conditions {
    /// Add this many milliseconds to each sync of each member.
    #[arg(long, value_name = "MS")]
    pub sync_ms: Option<u64>,
    /// Connect the members through relays that delay each direction by this many milliseconds.
    #[arg(long, value_name = "MS")]
    pub peer_delay_ms: Option<u64>,
    /// Use TLS for clients and between members.
    #[arg(long)]
    pub tls: bool,
    /// Tell each member that it has this many processors.
    #[arg(long)]
    pub processors: Option<usize>,
}

impl Conditions {
    /// This machine as it is, with plain HTTP.
    pub const NONE: Conditions = Conditions {
        sync_ms: None,
        peer_delay_ms: None,
        tls: false,
        processors: None,
    };
}

/// The directory, the disk and the relays of a cluster. Drop its processes first.
pub(crate) struct Surroundings {
    dir: tempfile::TempDir,
    disk: Option<SlowDisk>,
    relays: Option<Relays>,
}

impl Surroundings {
    pub(crate) fn new(conditions: Conditions) -> Result<Self> {
        let [sync_time, delay] = [conditions.sync_ms, conditions.peer_delay_ms]
            .map(|millis| millis.map(Duration::from_millis));
        let disk = sync_time.map(SlowDisk::new).transpose();
        let relays = delay.map(Relays::new).transpose();
        Ok(Surroundings {
            dir: temporary_dir()?,
            disk: disk.map_err(Error::io("delaying syncs"))?,
            relays: relays.map_err(Error::io("starting relays"))?,
        })
    }

    pub(crate) fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// Returns the port on which other members reach a member's `port`. With relays, that is `spare`.
    pub(crate) fn advertise(&self, member: usize, port: u16, spare: u16) -> Result<u16> {
        let Some(relays) = &self.relays else {
            return Ok(port);
        };
        (relays.add(member, spare, port)).map_err(Error::io("starting a relay"))?;
        Ok(spare)
    }

    /// Starts a member, which ends with the calling thread at the latest.
    pub(crate) fn spawn(&self, command: Command) -> Result<Process> {
        self.spawn_on(None, command)
    }

    fn spawn_on(&self, disk: Option<&SlowDisk>, mut command: Command) -> Result<Process> {
        let failed = Error::io(format!("starting {}", command.get_program().display()));
        kill_with_parent(&mut command);
        let spawned = match disk.or(self.disk.as_ref()) {
            Some(disk) => disk.spawn(command),
            None => command.spawn(),
        };
        spawned.map(Process).map_err(failed)
    }
}

impl Program {
    /// The executable `etcd` of a folder.
    ///
    /// # Errors
    /// The folder holds none.
    pub fn in_dir(name: &'static str, dir: &Path) -> Result<Self> {
        let path = dir.join("etcd");
        if path.is_file() {
            Ok(Self {
                name,
                path,
                conditions: Conditions::NONE,
                arguments: Vec::new(),
            })
        } else {
            Err(Error::msg(format!("there is no {}", path.display())))
        }
    }
}

struct Member {
    spec: MemberSpec,
    /// Differs from the advertised URL behind a relay.
    listen_peer_url: String,
    child: Option<Process>,
}

impl Member {
    /// `ports` are the client port, the peer port, and the port that other members connect to.
    fn new(index: usize, ports: [u16; 3], tls: bool) -> Self {
        let [client_url, listen_peer_url, peer_url] = ports.map(|port| loopback_url(port, tls));
        let spec = MemberSpec {
            name: format!("m{index}"),
            client_url,
            peer_url,
        };
        Self {
            spec,
            listen_peer_url,
            child: None,
        }
    }
}

/// A cluster of one program.
pub struct Cluster {
    program: Program,
    quota_bytes: u64,
    /// Number of the members that have bootstrapped the cluster.
    voters: usize,
    // Members end before their data is deleted.
    members: Vec<Member>,
    surroundings: Surroundings,
    /// A disk for each member, instead of the common one. It counts from the next start.
    pub(crate) own_disks: Vec<SlowDisk>,
}

impl Cluster {
    /// Starts `size` members and waits until each serves. Call from the main thread: the members end with the
    /// thread that started them.
    ///
    /// # Errors
    /// They cannot be started or do not serve in time.
    pub async fn start(program: &Program, size: usize) -> Result<Self> {
        Cluster::start_with_quota(program, size, QUOTA_BYTES).await
    }

    /// Like [`Cluster::start`], with another quota.
    ///
    /// # Errors
    /// As for [`Cluster::start`].
    pub async fn start_with_quota(
        program: &Program,
        size: usize,
        quota_bytes: u64,
    ) -> Result<Self> {
        let surroundings = Surroundings::new(program.conditions)?;
        let mut members = Vec::new();
        for (index, &[client, peer, relay]) in
            free_ports(size * 3)?.as_chunks().0.iter().enumerate()
        {
            let ports = [client, peer, surroundings.advertise(index, peer, relay)?];
            members.push(Member::new(index, ports, program.conditions.tls));
        }
        let mut cluster = Self {
            program: program.clone(),
            quota_bytes,
            voters: size,
            members,
            surroundings,
            own_disks: Vec::new(),
        };
        for member in 0..size {
            cluster.spawn(member)?;
        }
        cluster.ready().await?;
        Ok(cluster)
    }

    /// Adds a learner, and returns the time until it serves. Then removes it with its data.
    ///
    /// # Errors
    /// The cluster refuses it, or it does not serve in time.
    pub async fn time_learner(&mut self) -> Result<Duration> {
        let (ports, index) = (free_ports(2)?, self.members.len());
        let ports = [ports[0], ports[1], ports[1]];
        let learner = Member::new(index, ports, self.program.conditions.tls);
        let mut voter = Client::connect(&self.endpoints()[0]).await?;
        let request = pb::MemberAddRequest {
            peer_urls: vec![learner.spec.peer_url.clone()],
            is_learner: true,
        };
        let added = voter
            .member_add(request)
            .await
            .map_err(Error::call("adding a learner"))?;
        self.members.push(learner);
        let data_dir = self.data_dir(index);
        let begun = Instant::now();
        self.spawn(index)?;
        tokio::select! {
            ready = self.ready() => ready?,
            error = keep_writing(&mut voter) => return Err(error),
        }
        let took = begun.elapsed();
        self.members.pop();
        let id = added.member.unwrap_or_default().id;
        voter
            .member_remove(pb::MemberRemoveRequest { id })
            .await
            .map_err(Error::call("removing a learner"))?;
        std::fs::remove_dir_all(data_dir).map_err(Error::io("removing the data of a learner"))?;
        Ok(took)
    }

    /// The program's name.
    pub fn name(&self) -> &'static str {
        self.program.name
    }

    /// Client addresses.
    pub fn endpoints(&self) -> Vec<String> {
        let urls = self.members.iter().map(|member| &member.spec.client_url);
        urls.map(|url| url.replace("http://", "")).collect()
    }

    /// The index of the member that leads. On a busy machine, this waits for the end of an election.
    ///
    /// # Errors
    /// No member says that it leads within the time that a start may take.
    pub async fn leader(&self) -> Result<usize> {
        let start = Instant::now();
        while start.elapsed() < READY_MAX {
            for (index, endpoint) in self.endpoints().iter().enumerate() {
                let mut client = Client::connect(endpoint).await?;
                if let Ok(status) = client.status(pb::StatusRequest {}).await
                    && let Some(header) = &status.header
                    && status.leader == header.member_id
                {
                    return Ok(index);
                }
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        Err(Error::msg(format!("{} has no leader", self.name())))
    }

    /// Process IDs.
    pub fn pids(&self) -> Vec<u32> {
        self.members
            .iter()
            .filter_map(|member| member.child.as_ref().map(|child| child.id()))
            .collect()
    }

    /// Ends a member with SIGKILL.
    ///
    /// # Errors
    /// It does not run.
    pub fn kill(&mut self, index: usize) -> Result<()> {
        let member = &mut self.members[index];
        let killed = member.child.take().map(drop);
        killed.ok_or_else(|| Error::msg(format!("{} does not run", member.spec.name)))
    }

    /// Starts a member that was killed, and waits until all members serve.
    ///
    /// # Errors
    /// It does not start or does not serve in time.
    pub async fn start_again(&mut self, index: usize) -> Result<()> {
        self.spawn(index)?;
        self.ready().await
    }

    /// Ends all members with SIGTERM and starts them again; the time from the start until every one answers a
    /// linearizable read.
    ///
    /// # Errors
    /// A member does not end or does not come back.
    pub async fn restart(&mut self) -> Result<Duration> {
        self.stop().await?;
        let begun = Instant::now();
        for member in 0..self.members.len() {
            self.spawn(member)?;
        }
        self.ready().await?;
        Ok(begun.elapsed())
    }

    /// Ends all members with SIGTERM.
    pub(crate) async fn stop(&mut self) -> Result<()> {
        for member in &mut self.members {
            if let Some(child) = &member.child {
                child
                    .signal(SIGTERM)
                    .map_err(Error::io("ending a member"))?;
            }
        }
        for member in &mut self.members {
            let Some(mut child) = member.child.take() else {
                continue;
            };
            let begun = Instant::now();
            while child
                .try_wait()
                .map_err(Error::io("waiting for a member"))?
                .is_none()
            {
                if begun.elapsed() > STOP_MAX {
                    member.child = Some(child);
                    return Err(Error::msg(format!(
                        "{} {} does not end",
                        self.program.name, member.spec.name
                    )));
                }
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        }
        Ok(())
    }

    /// The data directory of a member. Its log has the same path with the extension `log`.
    pub fn data_dir(&self, index: usize) -> PathBuf {
        self.surroundings.dir().join(&self.members[index].spec.name)
    }

    fn spawn(&mut self, index: usize) -> Result<()> {
        let conditions = self.program.conditions;
        let (member, data_dir) = (&self.members[index], self.data_dir(index));
        let specs = self.members.iter().map(|member| &member.spec);
        let mut command = logging_command(&self.program.path, &data_dir.with_extension("log"))?;
        command
            .args(&self.program.arguments)
            .args(
                member
                    .spec
                    .flags_behind_relay(&data_dir, &member.listen_peer_url),
            )
            .args(bootstrap_flags(specs, "etcd-cluster"))
            .arg(format!("--quota-backend-bytes={}", self.quota_bytes));
        if let Some(processors) = conditions.processors {
            command.env("GOMAXPROCS", processors.to_string());
        }
        if index >= self.voters {
            command.arg("--initial-cluster-state=existing");
        }
        if conditions.tls {
            command.args(["--auto-tls", "--peer-auto-tls"]);
        }
        self.members[index].child = Some(
            self.surroundings
                .spawn_on(self.own_disks.get(index), command)?,
        );
        Ok(())
    }

    /// Waits until every member answers a linearizable read.
    async fn ready(&mut self) -> Result<()> {
        for (index, endpoint) in self.endpoints().iter().enumerate() {
            let log = self.data_dir(index).with_extension("log");
            let down = || Error::msg(format!("member {index} does not run"));
            let process = self.members[index].child.as_mut().ok_or_else(down)?;
            await_serving(
                self.program.name,
                process,
                endpoint,
                index >= self.voters,
                &log,
            )
            .await?;
        }
        Ok(())
    }
}

/// Returns a command that appends its output to `log`.
pub(crate) fn logging_command(program: &Path, log: &Path) -> Result<Command> {
    let mut command = launch::command(program);
    launch::log_to(&mut command, log).map_err(Error::io(format!("opening {}", log.display())))?;
    Ok(command)
}

/// Waits until a member or a proxy answers a read. An error has the last line of its log.
pub(crate) async fn await_serving(
    name: &str,
    process: &mut Process,
    endpoint: &str,
    is_learner: bool,
    log: &Path,
) -> Result<()> {
    let begun = Instant::now();
    let problem = loop {
        if serves(endpoint, is_learner).await {
            return Ok(());
        }
        match process.try_wait() {
            Ok(Some(status)) => break format!("ended while starting ({status})"),
            _ if begun.elapsed() > READY_MAX => break "does not serve".to_owned(),
            _ => tokio::time::sleep(Duration::from_millis(5)).await,
        }
    };
    let log = launch::read_log(log);
    let last = log.lines().next_back().unwrap_or_default();
    Err(Error::msg(format!("{name} {problem}: {last}")))
}

/// Writes a key twice a second, until a write fails.
///
/// A member of etcd that has installed a snapshot does not advance its applied index until it applies another entry.
/// Until then it refuses its own publication as one of "too many requests", and does not serve.
async fn keep_writing(client: &mut Client) -> Error {
    loop {
        let request = pb::PutRequest {
            key: "beside the learner".into(),
            ..Default::default()
        };
        if let Err(status) = client.put(request).await {
            return Error::call("writing beside a new learner")(status);
        }
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
}

/// A learner takes only serializable reads.
async fn serves(endpoint: &str, is_learner: bool) -> bool {
    let ask = async {
        let mut client = Client::connect(endpoint).await.ok()?;
        let request = pb::RangeRequest {
            key: "ready".into(),
            serializable: is_learner,
            ..Default::default()
        };
        client.range(request).await.ok()
    };
    matches!(
        tokio::time::timeout(Duration::from_secs(2), ask).await,
        Ok(Some(_))
    )
}

/// Makes a directory that is deleted when the value is dropped.
pub(crate) fn temporary_dir() -> Result<tempfile::TempDir> {
    tempfile::Builder::new()
        .prefix("ferrite-bench-")
        .tempdir()
        .map_err(Error::io("making a temporary folder"))
}

/// Ports nobody listens on now.
pub(crate) fn free_ports(count: usize) -> Result<Vec<u16>> {
    launch::free_ports(count).map_err(Error::io("looking for free ports"))
}
