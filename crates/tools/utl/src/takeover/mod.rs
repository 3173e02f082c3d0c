//! `takeover`: replaces the members of a running cluster one by one, etcd by Ferrite and back.
//!
//! Its four commands share these parts: [`cluster_status`] queries a cluster (through [`peers`] for values that only
//! the peer port provides), [`checker`] decides whether a step is safe and gives the reasons ([`blocker`]),
//! [`running_program`] reads the flags of a running member, [`settings`] checks them, [`data_dir`] inspects the data of
//! a stopped member, and [`steps`] runs the operator's commands and waits for their effect.
//!
//! The command is in `etcdutl` and not in `etcdctl` because it must read data files. It does not manage processes
//! itself: the operator passes the commands that stop and start them (systemd, Compose, a script). It never writes to a
//! data directory. In the cluster it only moves the leader and, with `replace`, changes the membership.

mod blocker;
mod checker;
mod cluster_status;
mod data_dir;
pub mod flags;
mod peers;
mod running_program;
mod settings;
mod steps;

use std::path::PathBuf;
use std::time::{Duration, Instant};

use ferrite_cli::console;
use ferrite_cli::flags::ParsedFlags;
use ferrite_cli::program::Invocation;
use ferrite_membership::Version;

use crate::error::{BAD_ARGS, ERROR, Failure};
use crate::offline;
use blocker::Blocker;
use cluster_status::{Cluster, ClusterStatus, MemberStatus};
pub use peers::{client_config, dialer};
use steps::{Commands, Step};

/// The subcommands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TakeoverCommand {
    /// Reports everything that would block a step.
    Check,
    /// Replaces etcd by Ferrite on one member, in place.
    Step,
    /// Replaces Ferrite by etcd on one member, in place.
    Back,
    /// Replaces a member by a new one.
    Replace,
}

/// Runs a subcommand.
///
/// # Errors
/// The reason why the step is blocked, or the error and the state in which it left the cluster.
pub fn run(what: TakeoverCommand, call: &Invocation) -> Result<(), Failure> {
    offline::data_dir(call)?;
    let values = &call.values;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|error| Failure::new(ERROR, format!("cannot start the runtime: {error}")))?;
    runtime.block_on(async {
        let cluster = Cluster::of(values)?;
        let limit = values.duration("wait");
        match what {
            TakeoverCommand::Check => check(&cluster, values, limit).await,
            TakeoverCommand::Step | TakeoverCommand::Back => {
                step(what, &cluster, values, limit).await
            }
            TakeoverCommand::Replace => replace(&cluster, values, limit).await,
        }
    })
}

fn refuse(message: impl Into<String>) -> Failure {
    Failure::new(ERROR, message)
}

/// Prints a line for the operator.
fn say(text: &str) {
    console::line(text);
}

fn refused(reasons: &[Blocker]) -> Failure {
    let lines: Vec<String> = reasons.iter().map(|reason| format!("  {reason}")).collect();
    refuse(format!(
        "not safe now; nothing was done:\n{}",
        lines.join("\n")
    ))
}

/// Polls the cluster until no blocker remains. Members that have just started need some time.
async fn wait_healthy(
    cluster: &Cluster,
    limit: Duration,
    blockers: impl Fn(&ClusterStatus) -> Vec<Blocker>,
) -> Result<ClusterStatus, Vec<Blocker>> {
    let start = Instant::now();
    loop {
        let observed = cluster.inspect().await;
        let mut reasons = blockers(&observed);
        if reasons.is_empty() {
            match cluster.hashes(&observed).await {
                Ok(hash) => {
                    say(&format!(
                        "hash {} at revision {} is the same on all {} members",
                        hash.hash,
                        hash.revision,
                        observed.members.len()
                    ));
                    return Ok(observed);
                }
                Err(reason) => reasons.push(reason),
            }
        }
        // Do not wait for problems that waiting cannot solve, such as members with different data.
        let is_permanent = reasons.iter().any(Blocker::is_permanent);
        if is_permanent || start.elapsed() >= limit {
            return Err(reasons);
        }
        tokio::time::sleep(Duration::from_millis(250)).await;
    }
}

async fn check(cluster: &Cluster, values: &ParsedFlags, limit: Duration) -> Result<(), Failure> {
    let observed = cluster.inspect().await;
    for line in observed.lines() {
        say(&line);
    }
    let target = values.text("member");
    // With `--member`, the settings of the others do not concern the next step.
    let check_settings = |observed: &ClusterStatus| match target.is_empty() {
        true => settings::check(&observed.members),
        false => settings::check(observed.find(&target).ok()),
    };
    for note in check_settings(&observed).notes {
        say(&note);
    }
    let outcome = wait_healthy(cluster, limit, |observed| {
        let mut reasons = checker::health(observed);
        reasons.extend(check_settings(observed).blockers);
        reasons.extend(checker::version_unknown(observed));
        if !target.is_empty() {
            match observed.find(&target) {
                Ok(member) => reasons.extend(checker::check_quorum_without(observed, member.id)),
                Err(reason) => reasons.push(reason),
            }
        }
        reasons
    })
    .await;
    outcome.map_err(|reasons| refused(&reasons))?;
    let data_dir = values.text("data-dir");
    if !data_dir.is_empty() {
        let found = data_dir::inspect(&PathBuf::from(data_dir), values.path("wal-dir").as_deref())?;
        say(&found.line());
    }
    say("nothing stands against the next step");
    Ok(())
}

/// Parses the target version of `back`.
fn target_version(values: &ParsedFlags) -> Result<Version, Failure> {
    let text = values.text("to");
    let wrong = || {
        Failure::new(
            BAD_ARGS,
            format!(
                "--to must be the version of the program to come back to, as 3.5 (set to {text:?})"
            ),
        )
    };
    let version: Version = format!("{text}.0").parse().map_err(|_| wrong())?;
    if version < checker::OLDEST {
        return Err(wrong());
    }
    Ok(version)
}

async fn step(
    what: TakeoverCommand,
    cluster: &Cluster,
    values: &ParsedFlags,
    limit: Duration,
) -> Result<(), Failure> {
    let to = match what {
        TakeoverCommand::Back => Some(target_version(values)?),
        _ => None,
    };
    let blockers = |observed: &ClusterStatus, member: &MemberStatus| {
        let mut reasons = Vec::new();
        if !values.bool("allow-downtime") {
            reasons.extend(checker::check_quorum_without(observed, member.id));
        }
        reasons.extend(match to {
            None => checker::check_takeover(observed, member, values.bool("last")),
            Some(to) => checker::check_return(observed, member, to),
        });
        reasons
    };
    let (before, member) = &wait_ready(cluster, &values.text("member"), limit, blockers).await?;
    if to.is_none() {
        let findings = settings::check([member]);
        findings.notes.iter().for_each(|note| say(note));
        if !findings.blockers.is_empty() {
            return Err(refused(&findings.blockers));
        }
    }
    let step = Step {
        cluster,
        before,
        member,
        data_dir: PathBuf::from(values.text("data-dir")),
        wal_dir: values.path("wal-dir"),
        to,
        limit,
        commands: Commands {
            stop: values.text("stop"),
            start: values.text("start"),
            fallback: values.text("fallback"),
        },
    };
    step.run().await?;
    let after = wait_healthy(cluster, limit, checker::health)
        .await
        .map_err(|reasons| step.unhealthy_after_step(&reasons))?;
    for line in after.lines() {
        say(&line);
    }
    say("done: all members are healthy and hold the same");
    Ok(())
}

/// Waits until the cluster is healthy and nothing blocks a step on the named member.
async fn wait_ready(
    cluster: &Cluster,
    name: &str,
    limit: Duration,
    blockers: impl Fn(&ClusterStatus, &MemberStatus) -> Vec<Blocker>,
) -> Result<(ClusterStatus, MemberStatus), Failure> {
    let all = |observed: &ClusterStatus| {
        let mut reasons = checker::health(observed);
        match observed.find(name) {
            Ok(member) => reasons.extend(blockers(observed, member)),
            Err(reason) => reasons.push(reason),
        }
        reasons
    };
    let before = wait_healthy(cluster, limit, all).await;
    let before = before.map_err(|reasons| refused(&reasons))?;
    match before.find(name).cloned() {
        Ok(member) => Ok((before, member)),
        Err(_) => Err(refuse("the member stopped during the check")),
    }
}

async fn replace(cluster: &Cluster, values: &ParsedFlags, limit: Duration) -> Result<(), Failure> {
    let name = values.text("member");
    let to = match values.text("to") {
        text if text.is_empty() => None,
        _ => Some(target_version(values)?),
    };
    let blockers = |observed: &ClusterStatus, member: &MemberStatus| match to {
        // A member that runs Ferrite can also be replaced by a new member, for example on another machine.
        None => checker::check_rise(observed, member, values.bool("last")),
        Some(to) => checker::check_return(observed, member, to),
    };
    let (_, member) = &wait_ready(cluster, &name, limit, blockers).await?;
    let new = steps::NewMember {
        peer_urls: values.list("new-peer-urls"),
        endpoint: values.text("new-endpoint"),
        start: values.text("start"),
        stop: values.text("stop"),
    };
    let cluster = steps::replace(cluster, member, &new, limit).await?;
    let after = wait_healthy(&cluster, limit, checker::health)
        .await
        .map_err(|reasons| {
            let lines: Vec<String> = reasons.iter().map(|reason| format!("  {reason}")).collect();
            refuse(format!(
                "the members were exchanged, but now:\n{}",
                lines.join("\n")
            ))
        })?;
    for line in after.lines() {
        say(&line);
    }
    say("done: all members are healthy and hold the same");
    Ok(())
}
