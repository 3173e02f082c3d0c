//! Runs the takeover steps: executes the operator's commands and waits for their effect.

use std::fs::{File, TryLockError};
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use ferrite_cli::removed_flags;
use ferrite_client::status::member_id;
use ferrite_client::{describe, pb};
use ferrite_membership::Version;

use super::blocker::Blocker;
use super::checker;
use super::cluster_status::{Cluster, ClusterStatus, MemberStatus};
use super::running_program::{self, RunningProgram};
use super::{data_dir, refuse, say};
use crate::error::Failure;

/// Time after `--start` without a lock on the data directory after which the new program counts as ended.
const START_GRACE: Duration = Duration::from_secs(10);

/// The operator's shell commands to stop and start a member.
#[derive(Debug)]
pub struct Commands {
    /// Stops the current program.
    pub stop: String,
    /// Starts the new program.
    pub start: String,
    /// Starts the previous program again if the new one does not start; may be empty.
    pub fallback: String,
}

/// The in-place replacement of one member's program.
pub struct Step<'a> {
    /// The cluster's connection settings.
    pub cluster: &'a Cluster,
    /// The cluster's status before the step.
    pub before: &'a ClusterStatus,
    /// The member to replace.
    pub member: &'a MemberStatus,
    /// The member's data directory.
    pub data_dir: PathBuf,
    /// The member's WAL directory, if it is separate.
    pub wal_dir: Option<PathBuf>,
    /// The etcd version to return to; `None` when replacing etcd by Ferrite.
    pub to: Option<Version>,
    /// Time limit for each wait.
    pub limit: Duration,
    /// The operator's commands.
    pub commands: Commands,
}

impl Step<'_> {
    /// Runs the step and waits until the member serves requests again.
    ///
    /// # Errors
    /// The error and the state in which the step left the member.
    pub async fn run(&self) -> Result<(), Failure> {
        self.hand_over().await?;
        let title = self.member.title();
        let program = self.program();
        if self.to.is_none() && checker::loses_when_killed(program) {
            say(
                "this program loses its last write if it is killed (etcd issue 13766): --stop must end it by SIGTERM and wait",
            );
        }
        let old = running_program::find(&self.data_dir).unwrap_or_default();
        let new = self.translated(&old);
        say(&format!("stopping {title}"));
        shell(&self.commands.stop, None).map_err(|why| {
            refuse(format!(
                "the command given by --stop failed: {why}. Nothing else was done; look whether member {title} still runs"
            ))
        })?;
        self.wait_stopped().await?;
        if let Err(why) = self.check_data_dir() {
            let why = format!("the other program must not start on this folder: {why}");
            return Err(self.fall_back(&why, "its folder is untouched", &old));
        }
        say(&format!("starting {title}"));
        let started = match shell(&self.commands.start, Some(&new)) {
            Ok(()) => self.wait_serving(program).await,
            Err(why) => Err(NotServing::NotStarted(format!(
                "the command given by --start failed: {why}"
            ))),
        };
        started.map_err(|failed| match failed {
            NotServing::NotStarted(why) if self.is_in_use() => refuse(format!(
                "{why}. A program still uses the folder of member {title}; stop it before you start another one"
            )),
            NotServing::NotStarted(why) => {
                self.fall_back(&why, "either program can be started on its folder", &old)
            }
            NotServing::Other(failure) => failure,
        })
    }

    /// Translates the flags of the replaced program for Ferrite, and prints what changed. A return to etcd needs no
    /// translation, because the older program has its own flags.
    fn translated(&self, old: &RunningProgram) -> RunningProgram {
        if self.to.is_some() {
            return RunningProgram::default();
        }
        let new = removed_flags::translate(&old.arguments, old.variables.clone());
        for note in &new.notes {
            say(&format!("flags since etcd 3.7: {note}"));
        }
        RunningProgram {
            arguments: new.arguments,
            variables: new.variables,
            ..RunningProgram::default()
        }
    }

    /// Whether a program holds the lock of the database.
    fn is_in_use(&self) -> bool {
        let database = File::open(self.data_dir.join("member/snap/db"));
        database.is_ok_and(|file| matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock)))
    }

    fn program(&self) -> Option<Version> {
        self.member.answer.as_ref().ok()?.program()
    }

    /// Moves the leader away from this member, so that no election interrupts the cluster.
    async fn hand_over(&self) -> Result<(), Failure> {
        let Ok(answer) = &self.member.answer else {
            return Ok(());
        };
        if answer.status.leader != self.member.id {
            return Ok(());
        }
        let applied = |seen: &&MemberStatus| {
            seen.answer
                .as_ref()
                .map_or(0, |answer| answer.status.raft_applied_index)
        };
        let others = self.before.members.iter();
        let next = others
            .filter(|seen| seen.id != self.member.id && !seen.learner)
            .max_by_key(applied);
        match next {
            Some(next) => {
                say(&format!("handing leadership to {}", next.title()));
                self.cluster
                    .move_leader(&self.member.endpoint, next.id)
                    .await
            }
            None => Ok(()),
        }
    }

    async fn wait_stopped(&self) -> Result<(), Failure> {
        let start = Instant::now();
        while self.cluster.status(&self.member.endpoint).await.is_ok() {
            if start.elapsed() >= self.limit {
                return Err(refuse(format!(
                    "member {} still answers at {} after the command given by --stop; nothing else was done",
                    self.member.title(),
                    self.member.endpoint
                )));
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        Ok(())
    }

    /// Checks whether the new program can use the data directory.
    fn check_data_dir(&self) -> Result<(), String> {
        let found = data_dir::inspect(&self.data_dir, self.wal_dir.as_deref())
            .map_err(|error| error.to_string())?;
        say(&found.line());
        let cluster_id = self
            .member
            .answer
            .as_ref()
            .map_or(0, |a| a.header().cluster_id);
        if (found.member_id, found.cluster_id) != (self.member.id, cluster_id) {
            return Err(format!(
                "{} is the folder of member {:x} of cluster {:x}, not of member {} of cluster {cluster_id:x}",
                self.data_dir.display(),
                found.member_id,
                found.cluster_id,
                self.member.title()
            ));
        }
        let most = self.to.unwrap_or(Version::new(3, 7, 0));
        for (what, version) in [("database", found.storage), ("cluster", found.version)] {
            if let Some(version) = version.filter(|version| *version > most) {
                return Err(format!(
                    "the {what} in {} has version {version}, above {most}: the new program would refuse it",
                    self.data_dir.display()
                ));
            }
        }
        Ok(())
    }

    /// Starts the previous program again with its own flags. `folder` is the part of the message about the data
    /// directory.
    fn fall_back(&self, why: &str, folder: &str, old: &RunningProgram) -> Failure {
        let title = self.member.title();
        if self.commands.fallback.is_empty() {
            return refuse(format!(
                "{why}. Member {title} is down, and {folder}: start again what you stopped"
            ));
        }
        match shell(&self.commands.fallback, Some(old)) {
            Ok(()) => refuse(format!(
                "{why}. For member {title}, what ran before was started again"
            )),
            Err(failed) => refuse(format!(
                "{why}. Member {title} is down, {folder}, and the command given by --fallback failed: {failed}"
            )),
        }
    }

    /// Waits until the member responds and runs the expected program.
    async fn wait_serving(&self, before: Option<Version>) -> Result<(), NotServing> {
        let title = self.member.title();
        let start = Instant::now();
        let mut used = start;
        loop {
            let why = match self.cluster.status(&self.member.endpoint).await {
                Ok(status) => {
                    let id = member_id(&status);
                    if id != self.member.id {
                        return Err(NotServing::Other(refuse(format!(
                            "member {id:x} answers at {}, not {title}: look at the command given by --start",
                            self.member.endpoint
                        ))));
                    }
                    let version: Option<Version> = status.version.parse().ok();
                    let meant = match self.to {
                        None => {
                            version.is_some_and(|version| version >= Version::new(3, 7, 0))
                                && !self.cluster.runs_etcd(self.member.id).await
                        }
                        Some(to) => version.is_some_and(|version| version.without_patch() <= to),
                    };
                    if !meant {
                        let of = match version {
                            Some(version) if version >= Version::new(3, 7, 0) => " of etcd",
                            _ => "",
                        };
                        return Err(NotServing::Other(refuse(format!(
                            "member {title} serves again, but by version {}{of} (before: {}): look at the command given by --start",
                            status.version,
                            before.map_or("?".to_owned(), |version| version.to_string())
                        ))));
                    }
                    if status.leader != 0 {
                        say(&format!("{title} runs version {}", status.version));
                        return Ok(());
                    }
                    "it knows no leader yet".to_owned()
                }
                Err(why) => {
                    if self.is_in_use() {
                        used = Instant::now();
                    }
                    if used.elapsed() >= START_GRACE {
                        return Err(NotServing::NotStarted(format!(
                            "the new program of member {title} has ended or did not start: {why}. Look into its log"
                        )));
                    }
                    why
                }
            };
            if start.elapsed() >= self.limit {
                return Err(NotServing::NotStarted(format!(
                    "member {title} does not serve {} seconds after the command given by --start: {why}. Look into its log",
                    self.limit.as_secs()
                )));
            }
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    }

    /// Creates the failure for a cluster that is unhealthy after the step.
    pub fn unhealthy_after_step(&self, reasons: &[Blocker]) -> Failure {
        let lines: Vec<String> = reasons.iter().map(|reason| format!("  {reason}")).collect();
        refuse(format!(
            "member {} serves again, but:\n{}\nTake no further step before this is understood",
            self.member.title(),
            lines.join("\n")
        ))
    }
}

/// Why the new program does not serve the member.
enum NotServing {
    /// The program did not start, or has ended.
    NotStarted(String),
    /// The member responds, but not with the expected ID or version.
    Other(Failure),
}

/// Runs a shell command and passes its output through. The command gets the flags of `program` as `$@`, and its
/// environment variables.
fn shell(line: &str, program: Option<&RunningProgram>) -> Result<(), String> {
    let mut command = Command::new("/bin/sh");
    command.args(["-c", line, "sh"]);
    if let Some(program) = program {
        command
            .args(&program.arguments)
            .envs(program.variables.iter().cloned());
    }
    let status = command
        .stdin(Stdio::null())
        .status()
        .map_err(|error| format!("/bin/sh: {error}"))?;
    if status.success() {
        Ok(())
    } else {
        Err(format!("{line:?} ended with {status}"))
    }
}

/// A new member that replaces an existing one.
#[derive(Debug)]
pub struct NewMember {
    /// Peer URLs of the new member.
    pub peer_urls: Vec<String>,
    /// Client endpoint of the new member.
    pub endpoint: String,
    /// Command that starts the new member.
    pub start: String,
    /// Command that stops the old member.
    pub stop: String,
}

/// Adds the new member as a learner, promotes it once it has caught up, and then removes the old one. Returns the
/// cluster without the old member's endpoint.
///
/// # Errors
/// The error and the state in which the cluster was left.
pub async fn replace(
    cluster: &Cluster,
    old: &MemberStatus,
    new: &NewMember,
    limit: Duration,
) -> Result<Cluster, Failure> {
    let all = cluster.endpoints().to_vec();
    let client = cluster.client(&all).await.map_err(refuse)?;
    let request = pb::MemberAddRequest {
        peer_urls: new.peer_urls.clone(),
        is_learner: true,
    };
    let start = Instant::now();
    // A cluster rejects a new member for some seconds after its last membership change.
    let added = loop {
        match client.cluster().member_add(request.clone()).await {
            Ok(added) => break added.into_inner().member.unwrap_or_default().id,
            Err(status) if start.elapsed() >= limit => {
                return Err(refuse(format!(
                    "the new member could not be added, nothing was done: {}",
                    describe(&status)
                )));
            }
            Err(_) => tokio::time::sleep(Duration::from_millis(500)).await,
        }
        // The request may have been applied although its response was lost.
        if let Ok(list) = cluster.list().await
            && let Some(there) = list.iter().find(|member| member.peer_urls == new.peer_urls)
        {
            break there.id;
        }
    };
    say(&format!("added learner {added:x}"));
    let undo = format!(
        "Take the new member back by: etcdctl member remove {added:x}. The old one serves as before"
    );
    shell(&new.start, None).map_err(|why| {
        refuse(format!(
            "the command given by --start failed: {why}. {undo}"
        ))
    })?;
    let start = Instant::now();
    loop {
        let why = match cluster.status(&new.endpoint).await {
            Ok(status) => {
                let id = member_id(&status);
                if id != added {
                    return Err(refuse(format!(
                        "member {id:x} answers at {}, not {added:x}: look at the command given by --start. {undo}",
                        new.endpoint
                    )));
                }
                let promoted = promote(cluster, added).await;
                match promoted {
                    Ok(()) => break,
                    Err(why) => why,
                }
            }
            Err(why) => why,
        };
        if start.elapsed() >= limit {
            return Err(refuse(format!(
                "the new member has no vote yet: {why}. {undo}"
            )));
        }
        tokio::time::sleep(Duration::from_millis(300)).await;
    }
    say(&format!("{added:x} has caught up and votes"));
    let remaining: Vec<String> = all
        .iter()
        .filter(|endpoint| **endpoint != old.endpoint)
        .chain([&new.endpoint])
        .cloned()
        .collect();
    let after = cluster.at(remaining.clone());
    let start = Instant::now();
    loop {
        let gone = async {
            let client = after.client(&remaining).await?;
            let request = pb::MemberRemoveRequest { id: old.id };
            let answer = client.cluster().member_remove(request).await;
            answer.map(drop).map_err(|status| describe(&status))
        };
        let why = match gone.await {
            Ok(()) => break,
            Err(why) => why,
        };
        if let Ok(list) = after.list().await
            && !list.iter().any(|member| member.id == old.id)
        {
            break;
        }
        if start.elapsed() >= limit {
            return Err(refuse(format!(
                "the new member votes, but the old one, {}, could not be removed: {why}. Remove it by etcdctl member remove {:x}",
                old.title(),
                old.id
            )));
        }
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
    say(&format!("removed {}", old.title()));
    shell(&new.stop, None).map_err(|why| {
        refuse(format!(
            "the members were exchanged, but the command given by --stop failed: {why}. The old member is no longer part of the cluster: stop it by hand"
        ))
    })?;
    Ok(after)
}

/// Sends the request to the leader, because only the leader knows whether the learner has caught up.
async fn promote(cluster: &Cluster, id: u64) -> Result<(), String> {
    let list = cluster.list().await?;
    if list
        .iter()
        .any(|member| member.id == id && !member.is_learner)
    {
        return Ok(());
    }
    let client = cluster.client(cluster.endpoints()).await?;
    let request = pb::MemberPromoteRequest { id };
    let answer = client.cluster().member_promote(request).await;
    answer.map(drop).map_err(|status| describe(&status))
}
