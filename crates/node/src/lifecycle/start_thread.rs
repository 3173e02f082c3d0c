//! Runs the attempts of a start on the real disk and network. These calls block, so they run outside the runtime.

use std::fs::File;
use std::time::{Duration, Instant};

use ferrite_lifecycle::answer::{Answer, Answers, Request};
use ferrite_lifecycle::join::search::Search;
use ferrite_lifecycle::start::Removal;
use ferrite_lifecycle::succession::real_urls;
use ferrite_lifecycle::{Backoff, Wait, repair};
use ferrite_membership::Cluster;
use tokio::runtime::Handle;

use super::join::search;
use super::observation::Observation;
use super::questions::{self, Denial};
use super::repair::PeerDonors;
use super::start::{self, Attempt, Members, Start};
use crate::background::versions;
use crate::database::disk::Disk;
use crate::presence::Topic;
use crate::recovery::directories;
use crate::recovery::recover::Recovered;
use crate::recovery::witness::RecoveredWitness;
use crate::{Config, StartError};

/// Longest pause between two attempts. It delays a start whose last obstacle has gone.
const PAUSE_MAX: Duration = Duration::from_secs(2);
/// A running member connects to an absent one at least twice in this time.
const LISTEN_TIME: Duration = Duration::from_secs(1);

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
pub fn start(config: &Config, runtime: Handle) -> Result<Started, StartError> {
    directories::warn_of_permissions(config);
    let start = Start {
        disk: &Disk::real(),
        config,
        donors: &PeerDonors::new(config, runtime.clone()),
        members: &PeerPorts { config, runtime },
    };
    let mut backoff = Backoff::up_to(
        config
            .join
            .as_ref()
            .map_or(PAUSE_MAX, |_| config.join_pause_max()),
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
                state: "spare" | "left",
                ..
            }) => backoff.pause() * 2,
            _ => backoff.pause(),
        };
        match attempt {
            Attempt::Started(recovered) => break Started::Member(recovered),
            Attempt::Witness(recovered) => break Started::Witness(recovered),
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
                config.presence.set_wait(Topic::Start, Some(wait))
            }
            Attempt::Waits(_) => {}
            Attempt::Advanced => {
                let wait = Wait {
                    state: "start",
                    reason: "the member had to heal again after it was healed".into(),
                    way_out: "If this repeats, check the disk",
                };
                config.presence.set_wait(Topic::Start, Some(wait));
                std::thread::sleep(repeats.pause());
            }
        }
        std::thread::sleep(pause);
    };
    config.presence.set_wait(Topic::Start, None);
    Ok(started)
}

/// Waits until the other members tell why this one was removed.
///
/// # Errors
/// The log cannot be marked as lost.
pub fn cause_of_removal(
    config: &Config,
    disk: &Disk,
    seen: &Observation,
    runtime: Handle,
) -> Result<Removal, StartError> {
    let urls: Vec<String> = seen.cluster.members.values().flat_map(real_urls).collect();
    let (members, mut backoff) = (PeerPorts { config, runtime }, Backoff::up_to(PAUSE_MAX));
    loop {
        if let Some(removal) = start::after_removal(disk, config, &members, &seen.own, &urls)? {
            return Ok(removal);
        }
        let wait = Wait {
            state: "removed",
            reason: "the ID of this member was removed, and no member tells whether a rejoin has replaced it".into(),
            way_out: "Start the other members. If this member was removed on purpose, stop it",
        };
        std::thread::sleep(backoff.pause());
        config.presence.set_wait(Topic::Start, Some(wait));
    }
}

struct PeerPorts<'a> {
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
        let answers = self.wait_for(async move {
            questions::ask_until(&config, &urls, |it| it.running().is_some()).await
        });
        // While a new cluster bootstraps, silent members are normal.
        for (url, answer) in answers.iter().filter(|_| !self.config.new_cluster) {
            let error = match answer {
                Answer::Silent(error) => error,
                _ if answer.running().is_some() => continue,
                _ => "the member does not know the members of its cluster yet",
            };
            tracing::warn!(
                address = format!("{url}/members"),
                error,
                "failed to get cluster response"
            );
        }
        answers
    }

    fn search(&self, questions: Search) -> Answers {
        let config = self.config.clone();
        self.wait_for(async move { search::run(&config, questions).await })
    }

    fn order_to_bootstrap(&self) -> Option<u64> {
        let is_ordered = self
            .config
            .presence
            .join
            .lock()
            .ordered_until
            .is_some_and(|end| Instant::now() < end);
        (is_ordered || self.config.join.as_ref()?.auto_init)
            .then(getrandom::u64)?
            .ok()
    }

    fn callers(&self) -> Vec<String> {
        std::thread::sleep(LISTEN_TIME);
        self.config.presence.callers()
    }

    fn request_id(&self, url: &str, cluster_id: u64, request: &Request) -> Result<(), Denial> {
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
