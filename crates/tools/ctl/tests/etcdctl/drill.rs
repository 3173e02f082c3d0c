//! `drill` on Ferrite clusters: on processes, and on containers of a program that imitates Docker.

use std::fs;
use std::io::{BufRead, BufReader};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use ferrite_testkit::{Cluster, Member, ServerKind};

use crate::common::{
    Run, cluster_of, ctl, ctl_at, ctl_with, eventually, ferrite_etcdctl, free_port, without_causes,
};

/// Kills the processes that a drill has started, which are not children of the test.
struct Sweep(PathBuf);

impl Drop for Sweep {
    fn drop(&mut self) {
        let folder = self.0.display().to_string();
        for entry in fs::read_dir("/proc").unwrap().flatten() {
            let words = fs::read(entry.path().join("cmdline")).unwrap_or_default();
            if String::from_utf8_lossy(&words).contains(&format!("--data-dir={folder}")) {
                let pid = entry.file_name();
                let _ = Command::new("kill").arg("-KILL").arg(pid).status();
            }
        }
    }
}

/// A Ferrite cluster for a drill.
fn scene(size: usize) -> (Cluster, Sweep) {
    let cluster = cluster_of(ServerKind::Ferrite, size, &[]);
    let sweep = Sweep(cluster.scratch().to_owned());
    (cluster, sweep)
}

fn drill(cluster: &Cluster, env: &[(&str, &str)], args: &[&str]) -> Run {
    let endpoints: Vec<&str> = cluster.members().iter().map(Member::address).collect();
    let endpoints = endpoints.join(",");
    let all = [&["--endpoints", &endpoints, "drill", "--yes"][..], args].concat();
    ctl_with(env, &all)
}

fn all_are_healthy(cluster: &Cluster) -> bool {
    let args = ["endpoint", "health", "--cluster"];
    let health = ctl_at(cluster.member(0).address(), &args);
    health.stdout.matches("is healthy").count() == 3
}

/// Asserts that all members run again and that the drill has deleted its keys.
fn is_whole(cluster: &Cluster) {
    eventually("a whole cluster", || all_are_healthy(cluster));
    let keys = ctl_at(cluster.member(0).address(), &["get", "", "--prefix"]);
    assert_eq!(keys.stdout, "");
}

#[test]
fn a_drill_stops_and_restarts_member_processes() {
    let (cluster, _sweep) = scene(3);
    // The members are found among all processes by name and URL.
    let args = [
        "--local",
        "--steps=leader-kill,follower-stop",
        "--away=0s",
        "-w",
        "json",
    ];
    let drilled = drill(&cluster, &[], &args);
    assert_eq!(drilled.code, Some(0), "{drilled:?}");
    let out = &drilled.stdout;
    assert!(
        out.starts_with("{\"steps\":[{\"step\":\"leader-kill\",\"member\":\"m"),
        "{out}"
    );
    assert!(
        out.contains("},{\"step\":\"follower-stop\",\"member\":\"m"),
        "{out}"
    );
    assert_eq!(out.matches("\"resumed\":true").count(), 2, "{out}");
    assert!(
        out.ends_with("\"lost\":{\"m0\":0,\"m1\":0,\"m2\":0}}\n") || lost_none(out),
        "{out}"
    );
    let text = |name: &str| -> String {
        let rest = out.split_once(&format!("\"{name}\":")).unwrap().1;
        rest.chars().take_while(|c| !",}]".contains(*c)).collect()
    };
    // The first step moved leadership to another member, which took some time.
    assert_ne!(text("ledBefore"), text("ledWhileAway"), "{out}");
    assert_eq!(text("ledBefore"), text("member"), "{out}");
    assert!(text("writesRefusedMs").parse::<u64>().unwrap() > 0, "{out}");
    assert!(out.matches("\"fromMs\":").count() >= 2, "{out}");
    is_whole(&cluster);

    let pids = drilled_pids(&cluster);
    let pids = format!("--pids={}", pids.join(","));
    let drilled = drill(
        &cluster,
        &[],
        &[&pids, "--steps=follower-kill", "--away=0s"],
    );
    assert_eq!(drilled.code, Some(0), "{drilled:?}");
    assert!(drilled.stdout.contains(" follower-kill "), "{drilled:?}");
    assert!(
        drilled.stdout.contains("Nothing is lost: all "),
        "{drilled:?}"
    );
    is_whole(&cluster);
}

#[test]
fn an_interrupted_drill_restarts_every_member() {
    let (cluster, _sweep) = scene(3);
    let mut drill = Command::new(ferrite_etcdctl())
        .args(["--endpoints", cluster.member(0).address()])
        .args([
            "drill",
            "--local",
            "--yes",
            "--steps=follower-stop",
            "--away=300s",
        ])
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(drill.stderr.take().unwrap()).lines();
    let told = |line: &std::io::Result<String>| line.as_ref().unwrap().contains("is told to stop");
    assert!(lines.any(|line| told(&line)), "nobody was stopped");
    let pid = drill.id().to_string();
    assert!(
        Command::new("kill")
            .args(["-INT", &pid])
            .status()
            .unwrap()
            .success()
    );
    let rest: Vec<String> = lines.map(Result::unwrap).collect();
    assert_eq!(drill.wait().unwrap().code(), Some(130));
    assert!(rest[0].ends_with(" has been started again"), "{rest:?}");
    assert_eq!(rest[1..], ["Error: interrupted"]);
    eventually("everybody back", || all_are_healthy(&cluster));
}

/// Asserts that no write was lost. The members are sorted by ID.
fn lost_none(out: &str) -> bool {
    let lost = out.split_once("\"lost\":{").unwrap().1;
    lost.matches(":0").count() == 3 && lost.len() == "\"m0\":0,\"m1\":0,\"m2\":0}}\n".len()
}

/// The processes that listen on the members' client ports now.
fn drilled_pids(cluster: &Cluster) -> Vec<String> {
    let mut found = Vec::new();
    for entry in fs::read_dir("/proc").unwrap().flatten() {
        let words = fs::read(entry.path().join("cmdline")).unwrap_or_default();
        let words = String::from_utf8_lossy(&words).into_owned();
        for member in cluster.members() {
            if words.contains(&format!(
                "--listen-client-urls=http://{}\0",
                member.address()
            )) {
                found.push(entry.file_name().into_string().unwrap());
            }
        }
    }
    assert_eq!(found.len(), 3, "{found:?}");
    found
}

/// The subcommands of `docker` that a drill uses, for processes whose arguments and IDs are stored in files.
const DOCKER: &str = r#"#!/bin/sh
dir=$(dirname "$0")
gone() { while kill -0 "$1" 2>/dev/null && ! grep -q ') Z ' "/proc/$1/stat"; do sleep 0.01; done; }
case "$1" in
container) cat "$dir/$5.args" ;;
stop) pid=$(cat "$dir/$2.pid"); kill "$pid"; gone "$pid" ;;
kill) pid=$(cat "$dir/$2.pid"); kill -KILL "$pid"; gone "$pid" ;;
start) setsid xargs -d '\n' "$dir/etcd" < "$dir/$2.args" > /dev/null 2>&1 &
  sleep 0.2; pgrep -P $! > "$dir/$2.pid" || echo $! > "$dir/$2.pid" ;;
*) echo "unknown: $*" >&2; exit 1 ;;
esac
"#;

#[test]
fn a_drill_stops_and_restarts_member_containers() {
    let (cluster, _sweep) = scene(3);
    let bin = cluster.scratch().join("bin");
    fs::create_dir(&bin).unwrap();
    let server = ferrite_testkit::ferrite_program("etcd");
    std::os::unix::fs::symlink(server, bin.join("etcd")).unwrap();
    fs::write(bin.join("docker"), DOCKER).unwrap();
    fs::set_permissions(bin.join("docker"), fs::Permissions::from_mode(0o755)).unwrap();
    for member in cluster.members() {
        let words = fs::read(format!("/proc/{}/cmdline", member.pid().unwrap())).unwrap();
        let words = String::from_utf8(words).unwrap();
        let words: Vec<&str> = words.trim_end_matches('\0').split('\0').skip(1).collect();
        let file = |kind: &str| bin.join(format!("c-{}.{kind}", member.name()));
        fs::write(file("args"), words.join("\n") + "\n").unwrap();
        fs::write(file("pid"), member.pid().unwrap().to_string()).unwrap();
    }
    let path = format!("{}:{}", bin.display(), std::env::var("PATH").unwrap());
    let env = [("PATH", &path[..])];
    let args = [
        "--containers=c-m0,c-m1,c-m2",
        "--steps=leader-stop",
        "--away=0s",
    ];
    let drilled = drill(&cluster, &env, &args);
    assert_eq!(drilled.code, Some(0), "{drilled:?}");
    assert!(drilled.stderr.contains("(container c-m"), "{drilled:?}");
    assert!(
        drilled.stdout.contains("Nothing is lost: all "),
        "{drilled:?}"
    );
    is_whole(&cluster);
    // Containers that do not run the members are reported by name.
    let wrong = drill(&cluster, &env, &["--containers=c-m0,c-m1,other"]);
    assert_eq!(wrong.code, Some(1));
    assert!(
        wrong.stderr.contains("docker container inspect"),
        "{wrong:?}"
    );
    assert!(wrong.stderr.contains("other"), "{wrong:?}");
}

#[test]
fn an_impossible_drill_is_refused_before_any_member_is_stopped() {
    let (cluster, _sweep) = scene(1);
    let endpoint = cluster.member(0).address();
    let dead = format!("--endpoints=127.0.0.1:{}", free_port());
    let local = ["--local", "--yes"];
    for (args, code, words) in [
        (
            &["drill"][..],
            128,
            "give one of --local, --pids and --containers",
        ),
        (&["drill", "--local", "--pids=1"], 128, "give one of"),
        (&["drill", "m0"], 128, "accepts no arguments"),
        (
            &["drill", "--local", "--steps=leader-burn"],
            128,
            "there is no step \"leader-burn\"",
        ),
        (&["drill", "--pids=x"], 128, "invalid syntax"),
        (
            &["drill", "--pids=4194305", "--yes"],
            1,
            "there is no process 4194305",
        ),
        (
            &[&["drill"][..], &local].concat(),
            1,
            "a drill needs three members with a vote",
        ),
        (&["drill", "--local", "-w", "fields"], 4, "not supported"),
        (
            &[&["drill", &dead, "--command-timeout=1s"][..], &local].concat(),
            1,
            "context deadline exceeded",
        ),
    ] {
        let all = if args.contains(&&dead[..]) {
            args.to_vec()
        } else {
            [&["--endpoints", endpoint][..], args].concat()
        };
        let run = ctl(&all);
        assert_eq!(
            (run.code, &run.stdout[..]),
            (Some(code), ""),
            "{args:?} {run:?}"
        );
        assert!(run.stderr.contains(words), "{args:?} {run:?}");
        let lines = without_causes(&run.stderr).lines().count();
        assert_eq!(lines, 1, "{args:?} {run:?}");
    }
    assert!(Path::new(&format!("/proc/{}", cluster.member(0).pid().unwrap())).exists());
}
