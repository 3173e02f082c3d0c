//! Runs the attempts of a start on the real disk and network. These calls block, so they run outside the runtime.

use std::fs::File;
use std::time::Duration;

use ferrite_datadir::disk::Disk;
use ferrite_lifecycle::answer::{Answers, Request};
use ferrite_lifecycle::join::recovery::Consent;
use ferrite_lifecycle::join::search::{Found, Search};
use ferrite_lifecycle::start::{LISTEN_TIME, Removal};
use ferrite_lifecycle::{Backoff, Reason, State, Topic, Wait, repair};
use ferrite_membership::{Cluster, ClusterId};
use ferrite_node::background::versions;
use ferrite_node::recovery::directories;
use ferrite_node::recovery::recover::Recovered;
use ferrite_node::recovery::witness::RecoveredWitness;
use ferrite_node::{Config, StartError};
use ferrite_salvage::recover::{Directories, RecoverError, Recovery, Settings};
use ferrite_salvage::restore::{Output, random_token};
use tokio::runtime::Handle;

use super::questions::{self, Denial};
use super::repair::PeerDonors;
use super::search;
use super::start::{self, Attempt, Members, Start};
use crate::driver::Host as _;
use crate::running::Process;
use crate::{Supervisor, commands};

/// Longest pause between two attempts. It delays a start whose last obstacle has gone.
const PAUSE_MAX: Duration = Duration::from_secs(2);

/// A member that can run.
pub enum Started {
    /// It has data.
    Member(Box<Recovered>),
    /// It is a witness.
    Witness(Box<RecoveredWitness>),
}

/// Repeats attempts until the member can run.
///
/// # Errors
/// Why the member ends.
pub fn start(
    supervisor: &Supervisor,
    config: &Config,
    runtime: Handle,
) -> Result<Started, StartError> {
    directories::warn_of_permissions(config);
    commands::spawn(supervisor.clone()).map_err(StartError::Thread)?;
    let start = Start {
        disk: &Disk::real(),
        config,
        supervisor,
        donors: &PeerDonors::new(supervisor, runtime.clone()),
        members: &PeerPorts {
            supervisor,
            config,
            runtime,
        },
    };
    let mut backoff = Backoff::up_to(
        config
            .join
            .as_ref()
            .map_or(PAUSE_MAX, |_| supervisor.read(|it| it.pause_max())),
    );
    let (mut has_advanced, mut repeats) = (false, Backoff::up_to(repair::PAUSE_MAX));
    let mut lock = None;
    let started = loop {
        // `etcdutl recover` must see a member that waits. A volume may be mounted meanwhile, so the directory is opened again.
        drop(std::mem::replace(
            &mut lock,
            File::open(config.member_dir())
                .ok()
                .filter(|it| it.try_lock_shared().is_ok()),
        ));
        let attempt = start.attempt()?;
        let pause = match &attempt {
            // These waits can last for ever, and each attempt opens a dozen connections.
            Attempt::Waits(Wait {
                state: State::Spare | State::Left,
                ..
            }) => backoff.pause() * 2,
            _ => backoff.pause(),
        };
        match attempt {
            Attempt::Started(recovered) => break Started::Member(recovered),
            Attempt::Witness(recovered) => break Started::Witness(recovered),
            Attempt::Recovers(consent) => {
                lock = None;
                let failure = recover(config, consent).err().map(|it| it.to_string());
                (failure.iter())
                    .for_each(|error| tracing::error!(error, "the recovery has failed"));
                supervisor.tell(|it| it.recovered(failure));
                backoff.reset();
                continue;
            }
            Attempt::Advanced if !std::mem::replace(&mut has_advanced, true) => {
                backoff.reset();
                continue;
            }
            Attempt::Negotiated => {
                backoff.reset();
                std::thread::sleep(Backoff::FIRST);
                continue;
            }
            // Members that start together miss each other at first.
            Attempt::Waits(wait) if pause > Backoff::FIRST => {
                supervisor.set_wait(Topic::Start, Some(wait))
            }
            Attempt::Waits(_) => {}
            Attempt::Advanced => {
                let wait = Reason::HealedAgain.wait();
                supervisor.set_wait(Topic::Start, Some(wait));
                std::thread::sleep(repeats.pause());
            }
        }
        std::thread::sleep(pause);
    };
    supervisor.set_wait(Topic::Start, None);
    Ok(started)
}

/// Makes a new cluster of this member's log, as `etcdutl recover` does with a stopped member.
fn recover(config: &Config, consent: Consent) -> Result<(), RecoverError> {
    tracing::warn!("this member has the newest log, and makes the new cluster of etcdutl recover");
    let recovery = Recovery {
        settings: Settings {
            name: config.name.clone(),
            peer_urls: config.peer_urls.clone(),
            bump_revision: consent.bump_revision,
        },
        token: random_token(),
        output: Output::default(),
        timeout: config.request_timeout(),
    };
    let directories = Directories {
        data: config.data_dir.clone(),
        wal: config.directory().wal_dir,
    };
    recovery.run(&directories).map(drop)
}

/// Waits until the other members confirm the removal of this one, and tell its cause. Raft keeps running meanwhile.
///
/// # Errors
/// The log cannot be marked as lost.
pub fn cause_of_removal(process: &Process, runtime: Handle) -> Result<Removal, StartError> {
    let (supervisor, seen) = (&process.supervisor, process.observe());
    let (config, disk) = (supervisor.config(), process.disk());
    let (members, mut backoff) = (
        PeerPorts {
            supervisor,
            config,
            runtime,
        },
        Backoff::up_to(PAUSE_MAX),
    );
    let overdue_at = supervisor.uptime() + config.election_timeout();
    loop {
        if let Some(removal) =
            start::after_removal(disk, supervisor, &members, process.history(), &seen.cluster)?
        {
            return Ok(removal);
        }
        if supervisor.uptime() > overdue_at {
            supervisor.set_wait(Topic::Start, Some(Reason::UnexplainedRemoval.wait()));
        }
        std::thread::sleep(backoff.pause());
    }
}

struct PeerPorts<'a> {
    supervisor: &'a Supervisor,
    config: &'a Config,
    runtime: Handle,
}

impl PeerPorts<'_> {
    /// Runs a task on the runtime. If that has ended, the process is ending, and this thread must decide nothing more.
    fn wait_for<T: Send + 'static>(&self, task: impl Future<Output = T> + Send + 'static) -> T {
        let (sender, result) = std::sync::mpsc::channel();
        self.runtime
            .spawn(async move { sender.send(task.await).is_ok() });
        result.recv().unwrap_or_else(|_| {
            loop {
                std::thread::park();
            }
        })
    }
}

impl Members for PeerPorts<'_> {
    fn ask(&self, urls: &[String]) -> Answers {
        let (config, urls) = (self.config.clone(), urls.to_vec());
        self.wait_for(async move { questions::ask(&config, &urls).await })
    }

    fn ask_any(&self, urls: &[String]) -> Answers {
        let (config, urls) = (self.config.clone(), urls.to_vec());
        self.wait_for(async move {
            questions::ask_until(&config, &urls, |it| it.running().is_some()).await
        })
    }

    fn ask_itself(&self, urls: &[String]) -> Answers {
        let (config, urls) = (self.config.clone(), urls.to_vec());
        let supervisor = self.supervisor.clone();
        self.wait_for(async move {
            let queued = supervisor.signals().queued_connection.notified();
            // The call outlives this function, so that the running member finds no abandoned TLS handshake in its queue.
            let asked = tokio::spawn(async move {
                questions::ask_until(&config, &urls, |it| it.running().is_some()).await
            });
            tokio::select! {
                biased;
                answers = asked => answers.unwrap_or_default(),
                () = queued => Answers::new(),
            }
        })
    }

    fn search(&self, questions: Search) -> Found {
        let config = self.config.clone();
        self.wait_for(async move { search::run(&config, questions).await })
    }

    fn random(&self) -> Option<u64> {
        getrandom::u64().ok()
    }

    fn now(&self) -> Duration {
        self.supervisor.uptime()
    }

    fn callers(&self) -> Vec<String> {
        std::thread::sleep(LISTEN_TIME);
        self.supervisor.read(|it| it.callers())
    }

    fn request_id(
        &self,
        url: &str,
        cluster_id: ClusterId,
        request: &Request,
    ) -> Result<(), Denial> {
        let (config, url, request) = (self.config.clone(), url.to_owned(), request.clone());
        self.wait_for(
            async move { questions::request_id(&config, &url, cluster_id, &request).await },
        )
    }

    fn is_compatible(&self, cluster: &Cluster) -> bool {
        let (config, cluster) = (self.config.clone(), cluster.clone());
        self.wait_for(async move {
            versions::is_compatible_with_cluster(&cluster, &config.peer_urls, &config.dialer).await
        })
    }
}
