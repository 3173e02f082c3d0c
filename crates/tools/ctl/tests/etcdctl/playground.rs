//! `etcdctl playground`: keys stop and start members, and no member runs on after the program has ended, whatever ended
//! it.
//!
//! Except where members are added, a shell script that logs one line and waits replaces the server.

use std::io::{BufRead, BufReader, Read, Write};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::PathBuf;
use std::process::{ChildStdin, Command, Stdio};
use std::rc::Rc;
use std::sync::mpsc::{Receiver, channel};
use std::time::{Duration, Instant};

use ferrite_testkit::{Ports, Process};

use crate::common::{Terminal, ctl, ctl_at, eventually, ferrite_etcdctl, run};

const LIMIT: Duration = Duration::from_secs(20);
const SERVER: &str = r#"#!/bin/sh
[ "$1" = --help ] && exit
echo '{"level":"info","ts":"2026-01-02T03:04:05.678Z","caller":"a.rs:1","msg":"standing in"}'
trap 'exit 0' TERM
while :; do sleep 0.1; done
"#;

struct Playground {
    child: Process,
    keys: Option<ChildStdin>,
    lines: Receiver<String>,
    dir: Rc<tempfile::TempDir>,
    _ports: Ports,
}

/// A command that runs the playground with a stand-in for the server, on free ports.
fn playground(dir: &std::path::Path, ports: &mut Ports) -> Command {
    let server = dir.join("etcd");
    std::fs::write(&server, SERVER).expect("a script");
    std::fs::set_permissions(&server, PermissionsExt::from_mode(0o755)).expect("its mode");
    let data = dir.join("data");
    std::fs::create_dir(&data).expect("a directory");
    let ports: Vec<String> = (0..6).map(|_| ports.take().to_string()).collect();
    std::fs::write(data.join("ports"), ports.join(" ")).expect("a file");
    let mut command = Command::new(ferrite_etcdctl());
    command
        .arg("playground")
        .arg(format!("--program={}", server.display()))
        .arg(format!("--data-dir={}", data.display()));
    command
}

impl Playground {
    fn start() -> Self {
        let dir = tempfile::tempdir().expect("a directory");
        let mut ports = Ports::default();
        Self::run(&mut playground(dir.path(), &mut ports), Rc::new(dir), ports)
    }

    fn run(command: &mut Command, dir: Rc<tempfile::TempDir>, ports: Ports) -> Self {
        let mut child = command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .map(Process)
            .expect("etcdctl starts");
        let keys = child.stdin.take();
        let output = BufReader::new(child.stdout.take().expect("its output"));
        let (sender, lines) = channel();
        std::thread::spawn(move || {
            for line in output.lines().map_while(Result::ok) {
                if sender.send(line).is_err() {
                    return;
                }
            }
        });
        Self {
            child,
            keys,
            lines,
            dir,
            _ports: ports,
        }
    }

    fn press(&mut self, keys: &str) {
        let input = self.keys.as_mut().expect("standard input is open");
        input
            .write_all(keys.as_bytes())
            .and_then(|()| input.flush())
            .expect("keys are taken");
    }

    /// The next line that contains `part`.
    #[track_caller]
    fn await_line(&self, part: &str) -> String {
        let end = Instant::now() + LIMIT;
        let mut seen = Vec::new();
        while let Ok(line) = self
            .lines
            .recv_timeout(end.saturating_duration_since(Instant::now()))
        {
            if line.contains(part) {
                return line;
            }
            seen.push(line);
        }
        panic!("no line with {part:?} in {seen:#?}");
    }

    /// The process ID in the next line that says that a member started.
    #[track_caller]
    fn await_start(&self, name: &str) -> u32 {
        let line = self.await_line(&format!("{name} started, process "));
        let (_, process) = line.split_once("process ").expect("a process ID");
        process.parse().expect("a number")
    }

    fn await_end(&mut self) -> std::process::ExitStatus {
        let ended = self
            .child
            .end_within(crate::common::LONG)
            .expect("its status");
        ended.expect("the playground ends")
    }

    fn data_dir(&self, name: &str) -> PathBuf {
        self.dir.path().join("data").join(name)
    }
}

/// Whether the process exists and is not a zombie.
fn lives(process: u32) -> bool {
    std::fs::read_to_string(format!("/proc/{process}/stat")).is_ok_and(|stat| !stat.contains(") Z"))
}

#[test]
fn keys_stop_start_and_kill_members_and_show_their_log() {
    let mut playground = Playground::start();
    let first = playground.await_start("etcd-00");
    playground.await_start("etcd-02");
    eventually("the members write their logs", || {
        std::fs::read_to_string(playground.data_dir("etcd-00.log"))
            .is_ok_and(|log| log.contains("standing in"))
    });
    playground.press("4+");
    playground.await_line("need a server with the flag --join");
    playground.press("l");
    playground.await_line("etcd-00 03:04:05.678 INFO  standing in");
    playground.press("1");
    playground.await_line("etcd-00 has ended (exit status 0)");
    assert!(!lives(first));
    playground.press("1");
    assert_ne!(first, playground.await_start("etcd-00"));
    playground.press("k1");
    playground.await_line("etcd-00 has ended (signal 9)");
    // Another program starts the member, as `drill --local` does. The playground must end it with the others.
    let mut foreign = Command::new("/bin/sh")
        .args(["-c", "while :; do sleep 0.1; done", "sh"])
        .arg(format!(
            "--data-dir={}",
            playground.data_dir("etcd-00").display()
        ))
        .spawn()
        .expect("a shell");
    eventually("the member is found", || {
        playground.press("k1");
        let found = playground.lines.recv_timeout(LIMIT).expect("a line");
        found.contains("killing etcd-00")
    });
    assert_eq!(foreign.wait().expect("it ends").signal(), Some(9));
    playground.press("q");
    playground.await_line("all members have ended");
    assert!(playground.await_end().success());
}

#[test]
fn plus_and_minus_change_the_members_of_a_kept_cluster() {
    let dir = Rc::new(tempfile::tempdir().expect("a directory"));
    let mut ports = Ports::default();
    let mut command = playground(dir.path(), &mut ports);
    command
        .arg("--program")
        .arg(ferrite_testkit::ferrite_program("etcd"));
    let mut first = Playground::run(&mut command, Rc::clone(&dir), ports);
    let export = first.await_line("ETCDCTL_ENDPOINTS=");
    let (_, endpoints) = export.split_once('=').expect("endpoints");
    let await_voters = |count| {
        eventually(&format!("{count} voters"), || {
            let list = ctl_at(endpoints, &["member", "list"]);
            list.stdout.matches(", false\n").count() == count
        });
    };
    first.press("+");
    first.await_start("etcd-03");
    await_voters(4);
    first.press("q");
    assert!(first.await_end().success());

    let mut second = Playground::run(&mut command, dir, Ports::default());
    second.await_line("four members on this machine");
    let added = second.await_start("etcd-03");
    await_voters(4);
    second.press("-");
    second.await_line("etcd-03 has left");
    assert!(!lives(added) && !second.data_dir("etcd-03").exists());
    await_voters(3);
    // The name has left, so it comes back only by an order.
    second.press("+");
    await_voters(4);
    second.press("qq");
    second.await_end();
}

/// Repeats a command until its output contains `part`, and returns that output.
fn await_output(program: &str, words: &str, part: &str) -> String {
    let (program, begun) = (ferrite_testkit::ferrite_program(program), Instant::now());
    loop {
        let outcome = run(&program, &[], &Vec::from_iter(words.split(' ')), b"");
        let text = outcome.stdout + &outcome.stderr;
        if text.contains(part) {
            return text;
        }
        assert!(begun.elapsed() < LIMIT, "{words}: no {part:?} in {text}");
        std::thread::sleep(Duration::from_millis(100));
    }
}

#[test]
fn the_tools_know_the_witness_of_a_playground() {
    const TOP: &str = "top --once --interval=100ms --rows=0";

    let dir = Rc::new(tempfile::tempdir().expect("a directory"));
    let mut ports = Ports::default();
    let mut command = playground(dir.path(), &mut ports);
    command
        .args(["--witness", "--program"])
        .arg(ferrite_testkit::ferrite_program("etcd"));
    let mut playground = Playground::run(&mut command, dir, ports);
    let export = playground.await_line("ETCDCTL_ENDPOINTS=");
    let (_, endpoints) = export.split_once('=').expect("endpoints");
    let at = |words: &str| format!("{words} --endpoints={endpoints}");
    let ctl = |words, part| await_output("etcdctl", &at(words), part);
    let utl = |words: &str, part| await_output("etcdutl", words, part);
    let ports = std::fs::read_to_string(playground.data_dir("ports")).expect("the ports");
    let own = format!("127.0.0.1:{}", ports.split(' ').nth(4).expect("a port"));

    ctl("endpoint status --cluster", "etcd-02+witness is connected");
    let top = await_output("etcdctl", &format!("{},{own}", at(TOP)), "3 of 3 members");
    assert!(
        top.contains("  witness\n") && !top.contains("AWAY"),
        "{top}"
    );
    ctl("member admit etcd-01", " already");
    let check = at("takeover check --member=etcd-02");
    utl(&check, "is a witness");
    utl(&at("takeover check"), "the same on all 2 members");
    let data_dir = playground.data_dir("etcd-02");
    for command in ["verify", "defrag --data-dir"] {
        utl(&format!("{command} {}", data_dir.display()), "of a witness");
    }
    let recover = format!("recover --dry-run --data-dir {}", data_dir.display());
    utl(&recover, "needs no recovery");

    playground.press("k3");
    playground.await_line("etcd-02 has ended");
    utl(&recover, "of a witness");
    ctl(TOP, "witness (AWAY)");
    playground.press("3");
    ctl(TOP, "3 of 3 members");
    playground.press("2");
    playground.await_line("etcd-01 has ended");
    ctl("put a b", "OK");
    await_output("etcdctl", &format!("{TOP} --endpoints={own}"), "ONE COPY");
    playground.press("qq");
    playground.await_end();
}

#[test]
fn no_member_outlives_the_playground() {
    for (signal, orderly) in [("TERM", true), ("INT", true), ("KILL", false)] {
        let mut playground = Playground::start();
        let members = ["etcd-00", "etcd-01", "etcd-02"].map(|name| playground.await_start(name));
        assert!(members.iter().all(|member| lives(*member)));
        let sent = Command::new("kill")
            .args(["-s", signal, &playground.child.id().to_string()])
            .status()
            .expect("kill");
        assert!(sent.success());
        assert_eq!(playground.await_end().success(), orderly, "SIG{signal}");
        eventually("the members end", || {
            !members.iter().any(|member| lives(*member))
        });
    }
}

/// On a terminal, a short status replaces the log lines, and the log has its own screen.
#[test]
fn a_terminal_shows_a_status_that_is_updated_in_place() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut ports = Ports::default();
    let mut terminal = Terminal::open();
    let mut keys = terminal.master.try_clone().expect("the terminal");
    let mut command = playground(dir.path(), &mut ports);
    let mut child = command
        .stdin(terminal.slave())
        .stdout(terminal.slave())
        .stderr(terminal.slave())
        .process_group(0)
        .spawn()
        .expect("etcdctl starts");
    let mut screen = String::new();
    // Reads until the screen shows this.
    let mut until = |screen: &mut String, part: &str| {
        let mut buffer = [0; 4096];
        while !screen.contains(part) {
            let count = terminal.master.read(&mut buffer).expect("the screen");
            screen.push_str(&String::from_utf8_lossy(&buffer[..count]));
        }
    };
    until(&mut screen, "etcd-02 started, process ");
    keys.write_all(b"1").expect("a key");
    until(&mut screen, "etcd-00 has ended");
    assert!(
        screen.contains("export ETCDCTL_ENDPOINTS=127.0.0.1:"),
        "{screen}"
    );
    assert!(
        screen.contains("\x1b[J"),
        "it is redrawn in place: {screen}"
    );
    assert!(!screen.contains("standing in"), "{screen}");
    keys.write_all(b"l").expect("a key");
    until(&mut screen, "l closes it · q ends all\r\n");
    assert!(screen.contains("\x1b[?1049h"), "{screen}");
    // The log is closed and opened again. `q` ends the playground from there, too.
    keys.write_all(b"llq").expect("keys");
    until(&mut screen, "all members have ended\r\n");
    assert!(child.wait().expect("it ends").success());
}

#[test]
fn a_missing_server_is_named() {
    let outcome = ctl(&["playground", "--program=/nonexistent"]);
    assert_eq!(outcome.code, Some(128), "{outcome:?}");
    assert!(
        outcome
            .stderr
            .contains("--program: there is no program /nonexistent"),
        "{outcome:?}"
    );
}
