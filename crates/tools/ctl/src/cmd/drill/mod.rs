//! `drill`: the failover drill. It stops and kills the members of a running cluster, one at a time, under a load of
//! writes and reads. Then it reports how long requests failed, which members led when, and whether every acknowledged
//! write still exists.
//!
//! [`runtime`] stops and starts members, [`load`] writes and reads, [`outcome`] prints the result. A stopped member
//! is always started again, even if the drill fails or is ended by Ctrl-C.

mod load;
mod outcome;
mod runtime;

use std::collections::BTreeMap;
use std::io::IsTerminal;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ferrite_cli::program::Invocation;
use ferrite_client::status::is_witness;
use ferrite_client::status_reader::{find, read_all};
use ferrite_client::{Client, describe, pb, prefix_end};
use parking_lot::Mutex;
use tokio::signal::unix::{SignalKind, signal};

use crate::console;
use crate::exit::{self, Failure};
use crate::go_text::parse_uint;
use crate::output::OutputFormat;
use crate::prompt;
use crate::session::Session;
use crate::witness;
use ferrite_cli::flags::ParsedFlags;
use ferrite_diagnosis::Witness;
use load::Load;
use outcome::{Outcome, StepOutcome};
use runtime::MemberRuntime;

/// Deadline of a single attempt. A slow write within this time counts as successful.
const ATTEMPT_LIMIT: Duration = Duration::from_secs(2);
/// Time limit for writes and reads to recover after a member has stopped, and for a started member to respond.
const RETURN_LIMIT: Duration = Duration::from_secs(60);
/// Time limit for a witness to be connected and for writes to have two copies, before a step.
const WITNESS_LIMIT: Duration = Duration::from_secs(10);
/// Interval at which the members' status is polled for the leader.
const WATCH_EVERY: Duration = Duration::from_millis(50);
/// Interval at which [`until`] checks its condition.
const POLL: Duration = Duration::from_millis(5);
/// Number of writes and of reads that must succeed before a step starts, and again before it counts as recovered.
const SUCCESSES_MIN: usize = 5;
/// How long the load continues after a restarted member answers again.
const AFTERWARDS: Duration = Duration::from_millis(300);
/// Number of keys per page when the written keys are read back.
const PAGE: i64 = 2000;
/// Exit code that shells report for a program ended by Ctrl-C.
const INTERRUPTED: u8 = 130;

/// One fault to inject: a leader or a follower that is stopped or killed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Step {
    leader: bool,
    kill: bool,
}

impl Step {
    fn parse(name: &str) -> Result<Self, Failure> {
        let (leader, kill) = match name {
            "follower-stop" => (false, false),
            "leader-stop" => (true, false),
            "follower-kill" => (false, true),
            "leader-kill" => (true, true),
            other => {
                return Err(Failure::args(format!(
                    "there is no step {other:?}; there are follower-stop, leader-stop, follower-kill, leader-kill"
                )));
            }
        };
        Ok(Self { leader, kill })
    }

    /// The name of the step on the command line.
    pub fn name(self) -> &'static str {
        match (self.leader, self.kill) {
            (false, false) => "follower-stop",
            (true, false) => "leader-stop",
            (false, true) => "follower-kill",
            (true, true) => "leader-kill",
        }
    }
}

/// How to find the processes or containers of the members.
#[derive(Clone, Debug, PartialEq, Eq)]
enum MemberSelector {
    Local,
    Pids(Vec<u32>),
    Containers(Vec<String>),
}

/// The parsed flags.
#[derive(Clone, Debug)]
pub struct Plan {
    place: MemberSelector,
    steps: Vec<Step>,
    away: Duration,
    limit: Duration,
    prefix: String,
    keep: bool,
    yes: bool,
}

/// Parses the flags.
fn plan(values: &ParsedFlags) -> Result<Plan, Failure> {
    let (pids, containers) = (values.list("pids"), values.list("containers"));
    let place = match (values.bool("local"), pids.is_empty(), containers.is_empty()) {
        (true, true, true) => MemberSelector::Local,
        (false, false, true) => MemberSelector::Pids(
            pids.iter()
                .map(|pid| {
                    let pid = parse_uint(pid.trim(), 10).map_err(Failure::args)?;
                    u32::try_from(pid).map_err(|_| Failure::args(format!("{pid} is no process")))
                })
                .collect::<Result<_, Failure>>()?,
        ),
        (false, true, false) => MemberSelector::Containers(containers),
        _ => {
            return Err(Failure::args(
                "drill needs to know where the members run: give one of --local, --pids and --containers",
            ));
        }
    };
    let steps = values.list("steps");
    let steps: Vec<Step> = steps
        .iter()
        .map(|step| Step::parse(step.trim()))
        .collect::<Result<_, Failure>>()?;
    if steps.is_empty() {
        return Err(Failure::args("--steps names no step"));
    }
    let prefix = values.text("prefix");
    if prefix.is_empty() {
        return Err(Failure::args("--prefix must not be empty"));
    }
    Ok(Plan {
        place,
        steps,
        away: values.duration("away"),
        limit: values.duration("max-refused"),
        prefix,
        keep: values.bool("keep"),
        yes: values.bool("yes"),
    })
}

/// A member and its process or container.
struct Member {
    id: u64,
    name: String,
    endpoint: String,
    client: Client,
    home: MemberRuntime,
}

fn failed(message: impl Into<String>) -> Failure {
    Failure::new(exit::ERROR, message)
}

/// `drill`.
pub async fn run(call: &Invocation) -> Result<(), Failure> {
    let plan = plan(&call.values)?;
    let session = &Session::open(call)?;
    let json = match session.printer.form {
        OutputFormat::Simple | OutputFormat::Table => false,
        OutputFormat::Json => true,
        _ => return Err(session.printer.unsupported()),
    };
    let mut drill = Drill::prepare(session, plan).await?;
    drill.confirm()?;
    let mut interrupt = signal(SignalKind::interrupt()).map_err(|e| failed(e.to_string()))?;
    let mut terminate = signal(SignalKind::terminate()).map_err(|e| failed(e.to_string()))?;
    let result = tokio::select! {
        result = drill.all() => result,
        _ = interrupt.recv() => Err(Failure::new(INTERRUPTED, "interrupted")),
        _ = terminate.recv() => Err(Failure::new(INTERRUPTED, "interrupted")),
    };
    // Start a stopped member again, whatever the result.
    if let Some(away) = drill.stopped.take() {
        let member = &mut drill.members[away];
        match member.home.start_after_exit().await {
            Ok(()) => console::err(&format!("{} has been started again", member.name)),
            Err(why) => console::err(&format!(
                "{} ({}) is still down and could not be started: {why}",
                member.name,
                member.home.describe()
            )),
        }
    }
    let outcome = result?;
    let text = if json { outcome.json() } else { outcome.text() };
    console::out(text.as_bytes());
    match outcome.verdict(drill.plan.limit) {
        None => Ok(()),
        Some(why) => Err(failed(why)),
    }
}

struct Drill<'a> {
    session: &'a Session,
    plan: Plan,
    members: Vec<Member>,
    /// Witnesses count for the quorum, and are never stopped.
    witnesses: Vec<Witness>,
    /// Index of the member that is stopped now.
    stopped: Option<usize>,
    /// Prefix of all keys of this run.
    prefix: String,
    begun: Instant,
    written: BTreeMap<String, String>,
    leaders: Vec<(Duration, u64, u64)>,
}

impl<'a> Drill<'a> {
    /// Finds the members and the process or container of each, and checks that every member answers.
    async fn prepare(session: &'a Session, plan: Plan) -> Result<Self, Failure> {
        let homes = find_runtimes(&plan.place).await.map_err(failed)?;
        let given = session.values.changed("endpoints") || session.values.changed("discovery-srv");
        let mut endpoints = session.members().await?;
        if let (MemberSelector::Containers(names), false) = (&plan.place, given) {
            endpoints.clear();
            for name in names {
                let address = runtime::address(name).await.map_err(failed)?;
                endpoints.push(format!("{address}:2379"));
            }
        }
        let client = session.client_for(endpoints.clone(), ATTEMPT_LIMIT).await?;
        let list = client.members().await?;
        let voters = list.iter().filter(|m| !m.is_learner).count();
        if voters < 3 {
            return Err(failed(format!(
                "a drill needs three members with a vote: of {voters}, one that is away stops all writes"
            )));
        }
        let listed: Vec<String> = list.iter().flat_map(|m| m.client_urls.clone()).collect();
        let mut clients = Vec::new();
        for endpoint in endpoints.into_iter().chain(listed) {
            clients.push(session.client_for(vec![endpoint], ATTEMPT_LIMIT).await?);
        }
        let readings = read_all(clients, None).await;
        let mut homes = homes;
        let mut members = Vec::new();
        let witnesses = Witness::all_in(&list);
        let has_part = |m: &pb::Member| !m.is_learner && !is_witness(m);
        for member in list.into_iter().filter(has_part) {
            let Some(found) = find(&readings, member.id) else {
                return Err(failed(format!(
                    "member {} ({:x}) does not answer at {}: a drill begins with a whole cluster; if it has other addresses from here, give --endpoints",
                    member.name,
                    member.id,
                    member.client_urls.join(",")
                )));
            };
            let at = find_runtime(&homes, &member)?;
            members.push(Member {
                id: member.id,
                name: member.name,
                endpoint: found.endpoint.clone(),
                client: found.client.clone(),
                home: homes.remove(at),
            });
        }
        let run = format!("{:x}", std::process::id());
        Ok(Self {
            session,
            prefix: format!("{}{run}/", plan.prefix),
            plan,
            members,
            witnesses,
            stopped: None,
            begun: Instant::now(),
            written: BTreeMap::new(),
            leaders: Vec::new(),
        })
    }

    /// Asks the user for confirmation, unless `--yes` is set.
    fn confirm(&self) -> Result<(), Failure> {
        let names: Vec<String> = self
            .members
            .iter()
            .map(|m| format!("{} ({})", m.name, m.home.describe()))
            .collect();
        console::err(&format!("members: {}", names.join(", ")));
        if self.plan.yes {
            return Ok(());
        }
        if !std::io::stdin().is_terminal() {
            return Err(Failure::args(
                "a drill stops and kills members of this cluster, one at a time: say --yes if that is what you want",
            ));
        }
        let answer = prompt::answer(
            "This stops and kills members of the cluster, one at a time, and starts them again. Go on? [y/N] ",
        )
        .map_err(|e| failed(e.to_string()))?;
        if matches!(answer.trim(), "y" | "Y" | "yes") {
            return Ok(());
        }
        Err(failed("nothing was done"))
    }

    async fn all(&mut self) -> Result<Outcome, Failure> {
        let mut steps = Vec::new();
        for step in self.plan.steps.clone() {
            self.await_witness().await?;
            steps.push(self.step(step).await?);
        }
        console::err("looking for every write that was acknowledged");
        let mut lost = Vec::new();
        for member in &self.members {
            lost.push((member.name.clone(), self.lost_on(member).await?));
        }
        if !self.plan.keep {
            self.clean_up().await?;
        }
        Ok(Outcome {
            steps,
            acknowledged: self.written.len(),
            lost,
            leaders: self
                .leaders
                .iter()
                .map(|(at, id, term)| (*at, self.name_of(*id), *term))
                .collect(),
        })
    }

    /// Waits until either member could go on with the witness.
    async fn await_witness(&self) -> Result<(), Failure> {
        let (begun, tls) = (Instant::now(), self.session.http_tls()?);
        loop {
            let endpoints = self.members.iter().map(|m| &m.endpoint);
            let seen = witness::observe(self.witnesses.clone(), endpoints, tls.clone()).await;
            let why = match seen.iter().find(|w| !w.is_learner) {
                Some(w) if w.is_stalled => "the disk of the witness does not answer",
                Some(w) if !w.cut_off_from.is_empty() => "the witness is not connected",
                Some(w) if w.has_one_copy => "writes have one copy",
                _ => return Ok(()),
            };
            if begun.elapsed() > WITNESS_LIMIT {
                return Err(failed(format!(
                    "{why}: each step begins with a whole cluster"
                )));
            }
            tokio::time::sleep(WATCH_EVERY).await;
        }
    }

    fn name_of(&self, id: u64) -> String {
        let found = self.members.iter().find(|m| m.id == id);
        found.map_or_else(|| format!("{id:x}"), |m| m.name.clone())
    }

    /// Waits until a member reports a leader, and returns the leader's index.
    async fn leader(&self) -> Result<usize, Failure> {
        let begun = Instant::now();
        loop {
            for member in &self.members {
                let status = member.client.status().await;
                let leader = status.map_or(0, |s| s.leader);
                if let Some(at) = self.members.iter().position(|m| m.id == leader) {
                    return Ok(at);
                }
            }
            if begun.elapsed() > RETURN_LIMIT {
                return Err(failed("no member knows a leader"));
            }
            tokio::time::sleep(WATCH_EVERY).await;
        }
    }

    async fn step(&mut self, step: Step) -> Result<StepOutcome, Failure> {
        let leader = self.leader().await?;
        let down = if step.leader {
            leader
        } else {
            (leader + 1) % self.members.len()
        };
        let name = self.members[down].name.clone();
        let endpoints: Vec<String> = self.members.iter().map(|m| m.endpoint.clone()).collect();
        let client = self.session.client_for(endpoints, ATTEMPT_LIMIT).await?;
        let load = Load::start(client, format!("{}{}/", self.prefix, step.name()));
        let watch = LeaderMonitor::start(&self.members, self.begun);
        let start = Instant::now();
        if !until(start, || load.has_successes_since(start, SUCCESSES_MIN)).await {
            return Err(failed(
                "writes and reads do not succeed even before anything is stopped",
            ));
        }
        let role = if step.leader { "leader" } else { "follower" };
        let verb = if step.kill { "killed" } else { "told to stop" };
        console::err(&format!("{role} {name} is {verb}"));
        let mark = Instant::now();
        self.stopped = Some(down);
        self.members[down]
            .home
            .stop(step.kill)
            .await
            .map_err(failed)?;
        let gone = Instant::now();
        let flowing = until(gone, || load.has_successes_since(gone, SUCCESSES_MIN)).await;
        if step.leader {
            until(gone, || {
                watch
                    .leader()
                    .is_some_and(|(id, _)| id != self.members[down].id)
            })
            .await;
        }
        let led = watch.leader().map(|(id, _)| self.name_of(id));
        tokio::time::sleep(self.plan.away.saturating_sub(gone.elapsed())).await;

        console::err(&format!("{name} is started"));
        let started = Instant::now();
        self.members[down].home.start().await.map_err(failed)?;
        self.stopped = None;
        self.find_again(down).await?;
        let back = self.answers(down).await;
        tokio::time::sleep(AFTERWARDS).await;
        let told = load.finish();
        self.leaders.extend(watch.finish());
        self.leaders
            .dedup_by(|later, earlier| (later.1, later.2) == (earlier.1, earlier.2));
        let (writes, reads) = told.refused_for(mark);
        let usual = told.usual_gap(mark);
        let (refused, errors) = (told.book.refused, told.book.errors);
        let acknowledged = told.book.written.len();
        self.written.extend(told.book.written);
        if !back {
            return Err(failed(format!(
                "{name} does not answer {} s after it was started",
                RETURN_LIMIT.as_secs()
            )));
        }
        Ok(StepOutcome {
            step: step.name(),
            member: name,
            ended: gone - mark,
            writes,
            reads,
            baseline_gap: usual,
            resumed: flowing,
            led_before: self.members[leader].name.clone(),
            led_after: led.unwrap_or_else(|| "nobody".to_owned()),
            recovery: started.elapsed().saturating_sub(AFTERWARDS),
            acknowledged,
            refused,
            errors,
        })
    }

    /// Updates the endpoint of a restarted container, whose address may have changed.
    async fn find_again(&mut self, at: usize) -> Result<(), Failure> {
        let given = self.session.values.changed("endpoints");
        let member = &mut self.members[at];
        if let (MemberRuntime::Container { container, .. }, false) = (&member.home, given) {
            let address = runtime::address(container).await.map_err(failed)?;
            let endpoint = format!("{address}:2379");
            if endpoint != member.endpoint && member.endpoint.ends_with(":2379") {
                member.client = self
                    .session
                    .client_for(vec![endpoint.clone()], ATTEMPT_LIMIT)
                    .await?;
                member.endpoint = endpoint;
            }
        }
        Ok(())
    }

    /// Waits until a member answers a linearizable read.
    async fn answers(&self, at: usize) -> bool {
        let begun = Instant::now();
        while begun.elapsed() < RETURN_LIMIT {
            let request = pb::RangeRequest {
                key: self.prefix.clone().into(),
                ..Default::default()
            };
            if self.members[at].client.kv().range(request).await.is_ok() {
                return true;
            }
            tokio::time::sleep(POLL).await;
        }
        false
    }

    /// Returns the acknowledged keys that are missing or different on this member.
    async fn lost_on(&self, member: &Member) -> Result<Vec<String>, Failure> {
        let mut missing = self.written.clone();
        let end = prefix_end(self.prefix.as_bytes());
        let mut from = bytes::Bytes::from(self.prefix.clone());
        loop {
            let request = pb::RangeRequest {
                key: from.clone(),
                range_end: end.clone(),
                limit: PAGE,
                ..Default::default()
            };
            let page = member.client.kv().range(request).await.map_err(|status| {
                failed(format!(
                    "{} cannot be read from: {}",
                    member.name,
                    describe(&status)
                ))
            })?;
            let page = page.into_inner();
            for pair in &page.kvs {
                let key = String::from_utf8_lossy(&pair.key);
                if missing
                    .get(&*key)
                    .is_some_and(|value| value.as_bytes() == pair.value)
                {
                    missing.remove(&*key);
                }
            }
            match page.kvs.last() {
                Some(last) if page.more => from = [&last.key[..], b"\0"].concat().into(),
                _ => return Ok(missing.into_keys().collect()),
            }
        }
    }

    async fn clean_up(&self) -> Result<(), Failure> {
        let request = pb::DeleteRangeRequest {
            key: self.prefix.clone().into(),
            range_end: prefix_end(self.prefix.as_bytes()),
            ..Default::default()
        };
        let Some(member) = self.members.first() else {
            return Ok(());
        };
        member.client.kv().delete_range(request).await?;
        Ok(())
    }
}

async fn find_runtimes(place: &MemberSelector) -> Result<Vec<MemberRuntime>, String> {
    match place {
        MemberSelector::Local => runtime::local(),
        MemberSelector::Pids(pids) => pids.iter().map(|pid| runtime::process(*pid)).collect(),
        MemberSelector::Containers(names) => {
            let mut homes = Vec::new();
            for name in names {
                homes.push(runtime::container(name).await?);
            }
            Ok(homes)
        }
    }
}

/// Returns the index of the only process or container that fits the member. One that advertises the member's URL has
/// precedence over those that advertise none.
fn find_runtime(homes: &[MemberRuntime], member: &pb::Member) -> Result<usize, Failure> {
    let mut fitting: Vec<usize> = (0..homes.len())
        .filter(|at| runs_member(&homes[*at], member))
        .collect();
    let advertises = |at: &usize| homes[*at].setting("advertise-client-urls").is_some();
    if fitting.iter().any(advertises) {
        fitting.retain(advertises);
    }
    let who = format!("member {} ({:x})", member.name, member.id);
    match fitting[..] {
        [at] => Ok(at),
        [] => Err(failed(format!(
            "nothing that was given or found runs {who}"
        ))),
        _ => Err(failed(format!(
            "several processes or containers fit {who}: name only its own with --pids or --containers"
        ))),
    }
}

/// Matches a process or container by the member's name, and by its client URLs or else their ports, because one machine
/// may run members of two clusters.
fn runs_member(home: &MemberRuntime, member: &pb::Member) -> bool {
    let name = home.setting("name").unwrap_or_else(|| "default".to_owned());
    let shares = |urls: String, part: fn(&str) -> Option<&str>| {
        urls.split(',').any(|url| {
            member
                .client_urls
                .iter()
                .any(|known| part(known) == part(url))
        })
    };
    let urls_fit = match home.setting("advertise-client-urls") {
        Some(urls) => shares(urls, |url| Some(url)),
        None => home
            .setting("listen-client-urls")
            .is_none_or(|urls| shares(urls, |url| url.rsplit(':').next())),
    };
    name == member.name && urls_fit
}

/// Polls a condition until it holds; returns `false` after [`RETURN_LIMIT`].
async fn until(since: Instant, mut holds: impl FnMut() -> bool) -> bool {
    while !holds() {
        if since.elapsed() > RETURN_LIMIT {
            return false;
        }
        tokio::time::sleep(POLL).await;
    }
    true
}

/// Polls all members and records every change of leader.
struct LeaderMonitor {
    seen: Arc<Mutex<Vec<(Duration, u64, u64)>>>,
    tasks: tokio::task::JoinSet<()>,
}

impl LeaderMonitor {
    fn start(members: &[Member], begun: Instant) -> Self {
        let seen = Arc::new(Mutex::new(Vec::new()));
        let mut tasks = tokio::task::JoinSet::new();
        for member in members {
            let (client, seen) = (member.client.clone(), Arc::clone(&seen));
            tasks.spawn(async move {
                loop {
                    if let Ok(status) = client.status().await {
                        note(&seen, begun.elapsed(), status.leader, status.raft_term);
                    }
                    tokio::time::sleep(WATCH_EVERY).await;
                }
            });
        }
        Self { seen, tasks }
    }

    /// The current leader and its term.
    fn leader(&self) -> Option<(u64, u64)> {
        let seen = self.seen.lock();
        seen.last().map(|(_, id, term)| (*id, *term))
    }

    fn finish(mut self) -> Vec<(Duration, u64, u64)> {
        self.tasks.abort_all();
        std::mem::take(&mut *self.seen.lock())
    }
}

/// Records a leader if its term is higher than all terms before. A member that knows no leader is ignored.
fn note(seen: &Mutex<Vec<(Duration, u64, u64)>>, at: Duration, leader: u64, term: u64) {
    let mut seen = seen.lock();
    if leader != 0 && seen.last().is_none_or(|(_, _, last)| term > *last) {
        seen.push((at, leader, term));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_namesake_in_another_cluster_is_left_alone() {
        let runtime = |port| MemberRuntime::Container {
            container: String::new(),
            arguments: vec![
                "--name=m1".into(),
                format!("--listen-client-urls=http://0.0.0.0:{port}"),
            ],
        };
        let member = pb::Member {
            name: "m1".into(),
            client_urls: vec!["http://a:2".into()],
            ..pb::Member::default()
        };
        for (ports, found) in [([1, 2], Some(1)), ([1, 3], None), ([2, 2], None)] {
            assert_eq!(find_runtime(&ports.map(runtime), &member).ok(), found);
        }
    }
}
