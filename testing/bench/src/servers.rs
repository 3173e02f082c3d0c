//! Servers under test: started on ephemeral loopback ports with data in a temporary folder, gone when
//! dropped, and gone too when this program is killed.

use std::fs::File;
use std::io;
use std::net::TcpListener;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use ferrite_conditions::{Relays, SlowDisk};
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

    fn url(self, port: u16) -> String {
        let scheme = if self.tls { "https" } else { "http" };
        format!("{scheme}://127.0.0.1:{port}")
    }
}

/// A process that is killed when this is dropped.
pub(crate) struct Process(pub Child);

impl Drop for Process {
    fn drop(&mut self) {
        // Both fail only for a child that has already ended.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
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
    pub(crate) fn spawn(&self, mut command: Command) -> Result<Process> {
        let failed = Error::io(format!("starting {}", command.get_program().display()));
        kill_with_parent(&mut command);
        let spawned = match &self.disk {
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
    name: String,
    client: u16,
    peer: u16,
    /// The port that other members connect to: that of a relay, or `peer`.
    advertised: u16,
    child: Option<Process>,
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
        for (index, ports) in free_ports(size * 3)?.chunks_exact(3).enumerate() {
            let (client, peer, relay) = (ports[0], ports[1], ports[2]);
            members.push(Member {
                name: format!("m{index}"),
                client,
                peer,
                advertised: surroundings.advertise(index, peer, relay)?,
                child: None,
            });
        }
        let mut cluster = Self {
            program: program.clone(),
            quota_bytes,
            voters: size,
            members,
            surroundings,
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
        let (client, peer, name) = (ports[0], ports[1], format!("m{index}"));
        let mut voter = Client::connect(&self.endpoints()[0]).await?;
        let request = pb::MemberAddRequest {
            peer_urls: vec![self.program.conditions.url(peer)],
            is_learner: true,
        };
        let added = voter
            .member_add(request)
            .await
            .map_err(Error::call("adding a learner"))?;
        let data_dir = self.surroundings.dir().join(&name);
        self.members.push(Member {
            name,
            client,
            peer,
            advertised: peer,
            child: None,
        });
        let begun = Instant::now();
        self.spawn(index)?;
        self.ready().await?;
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
        self.members
            .iter()
            .map(|member| match self.program.conditions.tls {
                true => self.program.conditions.url(member.client),
                false => format!("127.0.0.1:{}", member.client),
            })
            .collect()
    }

    /// The index of the member that leads.
    ///
    /// # Errors
    /// No member says that it leads.
    pub async fn leader(&self) -> Result<usize> {
        for (index, endpoint) in self.endpoints().iter().enumerate() {
            let mut client = Client::connect(endpoint).await?;
            if let Ok(status) = client.status(pb::StatusRequest {}).await
                && let Some(header) = &status.header
                && status.leader == header.member_id
            {
                return Ok(index);
            }
        }
        Err(Error::msg(format!("{} has no leader", self.name())))
    }

    /// Process IDs.
    pub fn pids(&self) -> Vec<u32> {
        self.members
            .iter()
            .filter_map(|member| member.child.as_ref().map(|child| child.0.id()))
            .collect()
    }

    /// Ends a member with SIGKILL.
    ///
    /// # Errors
    /// It does not run.
    pub fn kill(&mut self, index: usize) -> Result<()> {
        let member = &mut self.members[index];
        let killed = member.child.take().map(drop);
        killed.ok_or_else(|| Error::msg(format!("{} does not run", member.name)))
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
                terminate(&child.0)?;
            }
        }
        for member in &mut self.members {
            let Some(mut child) = member.child.take() else {
                continue;
            };
            let begun = Instant::now();
            while child
                .0
                .try_wait()
                .map_err(Error::io("waiting for a member"))?
                .is_none()
            {
                if begun.elapsed() > STOP_MAX {
                    member.child = Some(child);
                    return Err(Error::msg(format!(
                        "{} {} does not end",
                        self.program.name, member.name
                    )));
                }
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        }
        Ok(())
    }

    /// The data directory of a member. Its log has the same path with the extension `log`.
    pub fn data_dir(&self, index: usize) -> PathBuf {
        self.surroundings.dir().join(&self.members[index].name)
    }

    fn spawn(&mut self, index: usize) -> Result<()> {
        let conditions = self.program.conditions;
        let initial: Vec<String> = self
            .members
            .iter()
            .map(|member| format!("{}={}", member.name, conditions.url(member.advertised)))
            .collect();
        let member = &mut self.members[index];
        let [client, peer, advertised] =
            [member.client, member.peer, member.advertised].map(|port| conditions.url(port));
        let log_path = self.surroundings.dir().join(format!("{}.log", member.name));
        let log = File::options()
            .create(true)
            .append(true)
            .open(&log_path)
            .map_err(Error::io(format!("opening {}", log_path.display())))?;
        let err = log.try_clone().map_err(Error::io("sharing a log file"))?;
        let mut command = Command::new(&self.program.path);
        command
            .args(&self.program.arguments)
            .args(["--name", &member.name])
            .arg("--data-dir")
            .arg(self.surroundings.dir().join(&member.name))
            .args(["--listen-client-urls", &client])
            .args(["--advertise-client-urls", &client])
            .args(["--listen-peer-urls", &peer])
            .args(["--initial-advertise-peer-urls", &advertised])
            .args(["--initial-cluster", &initial.join(",")])
            .args(["--quota-backend-bytes", &self.quota_bytes.to_string()])
            .stdin(Stdio::null())
            .stdout(log)
            .stderr(err);
        for (name, _) in std::env::vars_os() {
            if name.as_encoded_bytes().starts_with(b"ETCD_") {
                command.env_remove(name);
            }
        }
        if let Some(processors) = conditions.processors {
            command.env("GOMAXPROCS", processors.to_string());
        }
        if index >= self.voters {
            command.arg("--initial-cluster-state=existing");
        }
        if conditions.tls {
            command.args(["--auto-tls", "--peer-auto-tls"]);
        }
        member.child = Some(self.surroundings.spawn(command)?);
        Ok(())
    }

    /// Waits until every member answers a linearizable read.
    async fn ready(&mut self) -> Result<()> {
        let begun = Instant::now();
        for (index, endpoint) in self.endpoints().into_iter().enumerate() {
            while !serves_as(&endpoint, index >= self.voters).await {
                if let Some(child) = &mut self.members[index].child
                    && let Ok(Some(status)) = child.0.try_wait()
                {
                    return Err(Error::msg(format!(
                        "{} ended while starting ({status}): {}",
                        self.program.name,
                        self.log_tail(index)
                    )));
                }
                if begun.elapsed() > READY_MAX {
                    return Err(Error::msg(format!(
                        "{} does not serve: {}",
                        self.program.name,
                        self.log_tail(index)
                    )));
                }
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        }
        Ok(())
    }

    fn log_tail(&self, index: usize) -> String {
        let path = self
            .surroundings
            .dir()
            .join(format!("{}.log", self.members[index].name));
        let text = std::fs::read_to_string(path).unwrap_or_default();
        text.lines().next_back().unwrap_or_default().to_owned()
    }
}

pub(crate) async fn serves(endpoint: &str) -> bool {
    serves_as(endpoint, false).await
}

/// Like [`serves`]. A learner takes only serializable reads.
async fn serves_as(endpoint: &str, is_learner: bool) -> bool {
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
    let held: Vec<TcpListener> = (0..count)
        .map(|_| TcpListener::bind("127.0.0.1:0"))
        .collect::<io::Result<_>>()
        .map_err(Error::io("looking for free ports"))?;
    held.iter()
        .map(|listener| listener.local_addr().map(|address| address.port()))
        .collect::<io::Result<_>>()
        .map_err(Error::io("looking for free ports"))
}

fn terminate(child: &Child) -> Result<()> {
    let pid = libc::pid_t::try_from(child.id())
        .map_err(|_| Error::msg("a process ID that the system cannot have given"))?;
    // SAFETY: kill takes two integers and touches no memory. `pid` is positive and belongs to a child that is not
    // reaped while the caller's `&Child` exists, so it cannot name another process.
    if unsafe { libc::kill(pid, libc::SIGTERM) } == 0 {
        Ok(())
    } else {
        Err(Error::io("ending a member")(io::Error::last_os_error()))
    }
}

/// The kernel kills the child when the thread that spawned it ends, however it ends.
pub(crate) fn kill_with_parent(command: &mut Command) {
    let parent = std::process::id();
    let hook = move || {
        // SAFETY: prctl(PR_SET_PDEATHSIG) and getppid are bare system calls: they take no lock, allocate nothing and
        // touch no memory of this process, so they are sound between fork and exec.
        let (set, now) = unsafe {
            let signal = libc::SIGKILL as libc::c_ulong;
            (libc::prctl(libc::PR_SET_PDEATHSIG, signal), libc::getppid())
        };
        if set != 0 {
            return Err(io::Error::last_os_error());
        }
        // The parent may have died before the call above: then no signal will ever come.
        if u32::try_from(now) != Ok(parent) {
            return Err(io::Error::from_raw_os_error(libc::ESRCH));
        }
        Ok(())
    };
    // SAFETY: the hook runs in the forked child before exec, and only makes the calls proved above; building an
    // `io::Error` from a number does not allocate.
    unsafe {
        command.pre_exec(hook);
    }
}
