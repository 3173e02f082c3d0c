//! One cluster runs for hours with Kubernetes' requests, TLS, compactions, a backup and faults. Its members must stay equal, and must not grow.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use ferrite_testkit::{CertParams, Pki, Process, Random, calls, ferrite_program, launch};
use tokio::task::JoinSet;

use crate::clients::Session;
use crate::cluster::Cluster;
use crate::driver::Run;
use crate::fault::FAULTS;
use crate::history::{Anomaly, Class};
use crate::kind::Kind;
use crate::machine::Machine;
use crate::{api_server, first_seed, named, net};

/// A restart would hide a leak, and a restarted member needs almost an hour to reach its usual size. So after the first twelfth
/// of the time, only these faults happen.
const FAULTS_WITHOUT_RESTART: &str = "isolated_member unheard_member deaf_member cut_link every_member_alone unplugged_machine \
    lossy_links narrow_link late_messages pause hanging_disk slow_disk transfer transfer_before_late_messages";
/// The time without faults before each sample.
const REST: Duration = Duration::from_secs(10);
/// Each resource, and how much its median may grow beyond a tenth. The log fills a segment and then deletes an old one, so the
/// size of the data directory rises and falls by one segment every few minutes.
const RESOURCES: [(&str, u64); 4] = [
    ("KiB of memory", 2),
    ("open files", 2),
    ("threads", 2),
    ("KiB of data", ferrite_wal::SEGMENT_BYTES / 1024),
];

/// What a member holds of each resource.
type Usage = [u64; RESOURCES.len()];

#[test]
#[ignore = "long run, needs root, tun, fuse, mkfs"]
fn members_stay_equal_and_do_not_grow() {
    let minutes =
        std::env::var("FERRITE_GROWTH_MINUTES").map_or(120, |it| it.parse().expect("minutes"));
    let mut folder = tempfile::tempdir().expect("a temporary directory");
    let (pki, seed) = (Pki::new(folder.path(), "ca"), first_seed());
    let hosts = [0, 1, 2].map(net::address);
    let files = pki.issue(
        "all",
        &CertParams::hosts(&hosts.each_ref().map(String::as_str)),
    );
    let flags = |side| {
        [
            format!("--{side}cert-file={}", files.cert),
            format!("--{side}key-file={}", files.key),
            format!("--{side}trusted-ca-file={}", pki.ca()),
        ]
    };
    let kind = Kind {
        flags: ["", "peer-"].map(flags).concat(),
        tls: Some(pki.client(Some(&files))),
        is_long: true,
        ..Kind::of("ferrite ferrite ferrite")
    };
    let endpoints = [0, 1, 2].map(|at| kind.client_url(at)).join(",");
    let backup = |verb| {
        let mut command = launch::command(ferrite_program("etcdutl"));
        command
            .args(["backup", verb])
            .arg(folder.path().join("backup"));
        command.args(["--endpoints", &endpoints, "--cacert", &pki.ca()]);
        command.args(["--cert", &files.cert, "--key", &files.key]);
        command
    };
    let cluster = Cluster::new(kind, folder.path(), Random::of(seed));
    let mut run = Run::without_clients(cluster, Random::of(seed));
    let _backup = start_backup(backup("run"), folder.path());
    let anomalies = match soak(&mut run, Duration::from_secs(60 * minutes)) {
        Ok(leaks) => leaks
            .into_iter()
            .chain(compare(&mut run.cluster, backup("verify")).err())
            .collect(),
        Err(anomaly) => vec![anomaly],
    };
    run.report(seed, &anomalies);
    folder.disable_cleanup(!anomalies.is_empty() && std::env::var_os("FERRITE_KEEP").is_some());
    assert!(
        anomalies.is_empty(),
        "in {}: {anomalies:?}",
        folder.path().display()
    );
}

fn start_backup(mut command: Command, folder: &Path) -> Process {
    command.args(["--full-every=10m", "--keep=20m"]);
    launch::log_to(&mut command, &folder.join("backup.log")).expect("a log is made");
    launch::kill_with_parent(&mut command);
    Process(command.spawn().expect("the backup starts"))
}

/// Runs the load and the faults. Returns what has grown in the second half of the time, from its first third to its last one.
fn soak(run: &mut Run, time: Duration) -> Result<Vec<Anomaly>, Anomaly> {
    let cluster = &mut run.cluster;
    // The driver tells by this client's writes that the cluster has recovered.
    let writer = cluster
        .runtime
        .spawn(Session::new(&cluster.recorder, 0, 0).write());
    let mut servers = JoinSet::new();
    for at in 0..cluster.machines.len() {
        servers.spawn_on(
            api_server::run(cluster.kind.clone(), at),
            cluster.runtime.handle(),
        );
    }
    cluster.recover()?;
    let all = Vec::from_iter(FAULTS.iter().filter(|it| (it.suits)(&cluster.kind)));
    let (origin, without_restart) = (cluster.recorder.origin, named(FAULTS_WITHOUT_RESTART));
    let mut sixths: [Vec<Vec<Usage>>; 6] = Default::default();
    while let Some(samples) =
        sixths.get_mut((6 * origin.elapsed().as_secs() / time.as_secs()) as usize)
    {
        run.random_round(if origin.elapsed() < time / 12 {
            &all
        } else {
            &without_restart
        })?;
        run.cluster.recover()?;
        std::thread::sleep(REST);
        if let Some(ended) = servers.try_join_next() {
            return Err(ended.expect("no client panics"));
        }
        // A member can end some time after its disk was full.
        if let Some(sample) = run.cluster.machines.iter().map(usage).collect() {
            eprintln!("{:.0?}: {sample:?}", origin.elapsed());
            samples.push(sample);
        }
    }
    writer.abort();
    let mut leaks = Vec::new();
    for (at, machine) in run.cluster.machines.iter().enumerate() {
        for (resource, (name, margin)) in RESOURCES.iter().enumerate() {
            let [before, after] = [3, 5]
                .map(|sixth| median(sixths[sixth].iter().map(|it| it[at][resource]).collect()));
            let text = format!("{machine}: from {before} to {after} {name}");
            eprintln!("{text}");
            // The medians vary with the role of the member and with the last faults.
            leaks.extend((after > before + before / 10 + margin).then(|| Class::Leak.with(text)));
        }
    }
    Ok(leaks)
}

fn usage(machine: &Machine) -> Option<Usage> {
    let process = Path::new("/proc").join(machine.process_id()?.to_string());
    let count = |folder| Some(std::fs::read_dir(process.join(folder)).ok()?.count() as u64);
    let status = std::fs::read_to_string(process.join("status")).ok()?;
    let memory = status
        .split_once("RssAnon:")?
        .1
        .split_whitespace()
        .next()?
        .parse()
        .ok()?;
    Some([memory, count("fd")?, count("task")?, machine.data_kib()?])
}

fn median(mut values: Vec<u64>) -> u64 {
    values.sort_unstable();
    *values
        .get(values.len() / 2)
        .expect("each sixth of the time has a sample")
}

/// Compares the members with each other and with the backup.
fn compare(cluster: &mut Cluster, mut verify: Command) -> Result<(), Anomaly> {
    let hashes = cluster.wait_for("all members hash the same compacted range", |cluster| {
        let hash = |at| {
            let response = cluster
                .ask(at, async |it| calls::try_hash_kv(&it, 0).await.ok())?
                .into_inner();
            (response.compact_revision > 0).then_some((
                response.compact_revision..=response.hash_revision,
                response.hash,
            ))
        };
        let all = (0..cluster.machines.len())
            .map(hash)
            .collect::<Option<Vec<_>>>()?;
        all.iter().all(|it| it.0 == all[0].0).then_some(all)
    })?;
    let outcome = launch::run(&mut verify, Duration::from_secs(600)).expect("etcdutl runs");
    let text = format!("hashes {hashes:?}; {}", outcome.text());
    eprintln!("{text}");
    match hashes.iter().all(|it| *it == hashes[0]) && outcome.code() == Some(0) {
        true => Ok(()),
        false => Err(Class::Diverged.with(text)),
    }
}
