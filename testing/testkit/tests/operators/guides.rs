//! Runs the commands in the guides of `docs/`. One shell runs each block of commands, and the test compares the
//! output with the block that follows. Directories take the place of machines, and stand-ins replace `ssh`, `scp`
//! and `systemctl`; the members are real.
//!
//! In the commands the test replaces addresses by loopback ones, ports by free ones and the quota by a small one.
//! In the output, IDs, times and sizes may differ, and `…` stands for anything. A `sh retry` block is repeated
//! until it prints the expected output, and a `sh fails` block may fail. The commands in a comment `<!-- test` run
//! too, but readers do not see them.

use std::io::{BufRead, BufReader, Write};
use std::net::{Ipv4Addr, TcpListener};
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::time::{Duration, Instant};

use ferrite_testkit::{CertParams, Pki, Ports, etcd35, launch};

use crate::programs;

/// The time limit of a block, on a busy machine.
const LIMIT: Duration = Duration::from_secs(150);
/// What the shell prints at the end of a block, and after a failed command.
const END: &str = "@end of block@";
const FAILED: &str = "@failed@";

const SET_UP: &str = "start/cluster.md";
const MEMBERS: &str = "run/members.md";
const RECOVERY: &str = "recover/README.md";
/// The section of the set-up guide that replaces step 4 for one member.
const SINGLE_MEMBER: &str = "A single member";

/// A block of commands.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Block {
    /// The heading of the second or third level above the block.
    section: String,
    line: usize,
    commands: String,
    /// The expected output, if the guide shows it.
    printed: Option<String>,
    retry: bool,
    fails: bool,
}

impl Block {
    /// Whether the block is only for members without `--join`.
    fn has_static_flags(&self) -> bool {
        self.section.to_lowercase().ends_with("with static flags")
    }
}

/// The blocks of a guide, in order.
fn blocks(guide: &str) -> Vec<Block> {
    let mut found: Vec<Block> = Vec::new();
    let mut section = String::new();
    let mut lines = guide.lines().enumerate();
    while let Some((number, line)) = lines.next() {
        if let Some(headline) = line.strip_prefix("## ").or(line.strip_prefix("### ")) {
            headline.clone_into(&mut section);
        }
        let (kind, end) = match line.strip_prefix("```") {
            Some(kind) => (kind, "```"),
            None if line == "<!-- test" => ("sh", "-->"),
            None => continue,
        };
        let mut text = String::new();
        for (_, line) in lines.by_ref() {
            if line == end {
                break;
            }
            text.push_str(line);
            text.push('\n');
        }
        let mut words = kind.split(' ');
        match words.next() {
            Some("sh") => {
                let words: Vec<&str> = words.collect();
                found.push(Block {
                    section: section.clone(),
                    line: number + 1,
                    commands: text,
                    printed: None,
                    retry: words.contains(&"retry"),
                    fails: words.contains(&"fails"),
                });
            }
            Some("text") => {
                let block = found.last_mut().expect("output stands below commands");
                assert_eq!(block.printed, None, "line {number}: two outputs");
                block.printed = Some(text);
            }
            _ => {}
        }
    }
    found
}

/// The lines of a guide that begin code which [`blocks`] does not return: indented code, and fences of other kinds.
fn untyped(guide: &str) -> Vec<&str> {
    let (mut found, mut end) = (Vec::new(), None);
    for line in guide.lines() {
        match (end, line) {
            (Some(_), _) => end = end.filter(|end| *end != line),
            (None, "<!-- test") => end = Some("-->"),
            (None, "```sh" | "```sh retry" | "```sh fails" | "```text" | "```yaml") => {
                end = Some("```")
            }
            _ if ["    ", "\t"].iter().any(|indent| line.starts_with(indent))
                || line.contains("```")
                || line.contains("~~~") =>
            {
                found.push(line)
            }
            _ => {}
        }
    }
    found
}

/// Normalizes IDs, times and column widths.
fn alike(text: &str) -> String {
    let mut result = String::new();
    let mut word = String::new();
    let in_word = |c: char| c.is_ascii_alphanumeric() || c == '.' || c == 'µ';
    for c in text.chars().chain(['\0']) {
        if in_word(c) {
            word.push(c);
            continue;
        }
        let hex = word.chars().all(|c| matches!(c, '0'..='9' | 'a'..='f'));
        let unit = word.trim_start_matches(|c: char| c.is_ascii_digit() || c == '.');
        let number = word.len() > unit.len();
        let plain = match () {
            () if hex && (13..=16).contains(&word.len()) => "<id>",
            () if number && ["s", "ms", "µs"].contains(&unit) => "<time>",
            () => word.as_str(),
        };
        result.push_str(plain);
        word.clear();
        let wide = [' ', '─'].contains(&c) && result.ends_with(c);
        if c != '\0' && !wide {
            result.push(c);
        }
    }
    result
}

/// Whether a line matches the guide; `…` stands for anything.
fn line_is(line: &str, wanted: &str) -> bool {
    let mut parts = wanted.split('…');
    let Some(mut rest) = line.strip_prefix(parts.next().unwrap_or_default()) else {
        return false;
    };
    let parts: Vec<&str> = parts.collect();
    for (at, part) in parts.iter().enumerate() {
        let found = match at + 1 == parts.len() {
            true => rest
                .len()
                .checked_sub(part.len())
                .filter(|_| rest.ends_with(part)),
            false => rest.find(part),
        };
        let Some(found) = found else {
            return false;
        };
        rest = &rest[found + part.len()..];
    }
    rest.is_empty()
}

/// Whether the lines match the guide; a line with only `…` stands for any number of lines.
fn lines_are(lines: &[String], wanted: &[String]) -> bool {
    match (wanted.split_first(), lines.split_first()) {
        (None, first) => first.is_none(),
        (Some((any, rest)), first) if any == "…" => {
            lines_are(lines, rest) || first.is_some_and(|(_, lines)| lines_are(lines, wanted))
        }
        (Some((line, rest)), Some((first, lines))) => {
            line_is(first, line) && lines_are(lines, rest)
        }
        (Some(_), None) => false,
    }
}

/// Describes how the output differs from the guide. Lines that begin with an address or an ID may come in any
/// order, because the fastest member answers first.
fn difference(printed: &str, wanted: &str) -> Option<String> {
    let lines = |text: &str| {
        let mut lines: Vec<String> = alike(text)
            .lines()
            .map(|line| line.trim_end().to_owned())
            .collect();
        lines.retain(|line| !line.is_empty());
        let listed = |line: &String| line.starts_with("http") || line.starts_with("<id>,");
        for list in lines.chunk_by_mut(|before, after| listed(before) && listed(after)) {
            list.sort();
        }
        lines
    };
    // On a busy machine etcdctl also logs warnings about attempts that it then repeats.
    let attempts = |line: &String| !line.starts_with(r#"{"level":"warn""#);
    let (mut seen, wanted_lines) = (lines(printed), lines(wanted));
    seen.retain(attempts);
    let same = lines_are(&seen, &wanted_lines);
    (!same).then(|| format!("printed:\n{printed}\nin the guide:\n{wanted}"))
}

/// A shell, the directories that stand for machines, and the replacements for addresses.
struct Desk {
    dir: tempfile::TempDir,
    shell: Child,
    input: ChildStdin,
    lines: Receiver<String>,
    ports: [u16; 3],
    _held: Ports,
}

impl Desk {
    fn new() -> Self {
        let dir = tempfile::Builder::new()
            .prefix("ferrite-guide-")
            .tempdir()
            .expect("a folder");
        let machines = dir.path().join("machines");
        let bin = dir.path().join("bin");
        let machine_bin = machines.join("bin");
        for folder in [&bin, &machine_bin, &dir.path().join("desk")] {
            std::fs::create_dir_all(folder).expect("a folder");
        }
        for (folder, name, text) in [
            (&bin, "ssh", include_str!("machines/ssh")),
            (&bin, "scp", include_str!("machines/scp")),
            (
                &machine_bin,
                "systemctl",
                include_str!("machines/systemctl"),
            ),
            (&machine_bin, "apt-get", include_str!("machines/apt-get")),
            (&machine_bin, "install", include_str!("machines/install")),
            (&machine_bin, "chown", include_str!("machines/nothing")),
        ] {
            let path = folder.join(name);
            std::fs::write(&path, text).expect("a script");
            let mode = std::fs::Permissions::from_mode(0o755);
            std::fs::set_permissions(&path, mode).expect("its mode");
        }
        let desk = dir.path().join("desk");
        // The guides refer to the package by its full file name, with the version.
        let package = concat!("ferrite-etcd_", env!("CARGO_PKG_VERSION"), "-1_amd64.deb");
        std::fs::write(desk.join(package), "").expect("a file");

        let mut held = Ports::default();
        let ports = [(); 3].map(|()| free(&mut held));
        let mut command = launch::command("bash");
        let path = std::env::var("PATH").unwrap_or_default();
        let mut shell = command
            .current_dir(&desk)
            .env(
                "PATH",
                format!("{}:{}:{path}", bin.display(), programs().display()),
            )
            .env("PORTS", ports.map(|port| port.to_string()).join(" "))
            .env("MACHINES", &machines)
            .env(
                "ORACLE",
                std::env::var_os("ETCD_35_DIR").unwrap_or_default(),
            )
            .env("UNITS", xtask::root().join("deploy/systemd"))
            // The default of five seconds is too short when other tests run at the same time.
            .env("ETCDCTL_COMMAND_TIMEOUT", "20s")
            .env("ETCDCTL_DIAL_TIMEOUT", "10s")
            .env("LC_ALL", "C.UTF-8")
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .expect("bash is here");
        let input = shell.stdin.take().expect("its input");
        let output = BufReader::new(shell.stdout.take().expect("its output"));
        let (sender, lines) = channel();
        std::thread::spawn(move || {
            for line in output.split(b'\n').map_while(Result::ok) {
                if sender
                    .send(String::from_utf8_lossy(&line).into_owned())
                    .is_err()
                {
                    return;
                }
            }
        });
        let mut desk = Self {
            dir,
            shell,
            input,
            lines,
            ports,
            _held: held,
        };
        desk.send(&format!(
            "exec 2>&1\nset -o errtrace\ntrap 'echo \"{FAILED} $? $BASH_COMMAND\"' ERR\n"
        ));
        desk
    }

    fn send(&mut self, text: &str) {
        self.input
            .write_all(text.as_bytes())
            .expect("the shell reads");
        self.input.flush().expect("the shell reads");
    }

    /// Replaces the guide's addresses by those of this test.
    fn here(&self, text: &str) -> String {
        crate::with_ports(text, self.ports)
            .replace("10.0.0.", "127.0.0.")
            .replace("8589934592", "16777216")
    }

    /// Runs a block; returns its output and the failed command, if any.
    fn type_in(&mut self, block: &Block) -> (String, Option<String>) {
        let file = self.dir.path().join("block");
        std::fs::write(&file, self.here(&block.commands)).expect("a file");
        self.send(&format!("source '{}'\necho '{END}'\n", file.display()));
        let start = Instant::now();
        let (mut printed, mut failed) = (String::new(), None);
        loop {
            match self
                .lines
                .recv_timeout(LIMIT.saturating_sub(start.elapsed()))
            {
                Ok(line) if line.ends_with(END) => {
                    printed.push_str(line.trim_end_matches(END));
                    return (printed, failed);
                }
                Ok(line) if line.starts_with(FAILED) => failed = failed.or(Some(line)),
                Ok(line) => {
                    printed.push_str(&line);
                    printed.push('\n');
                }
                Err(RecvTimeoutError::Timeout) => panic!(
                    "{}, line {}: not done after {LIMIT:?}:\n{}\nprinted so far:\n{printed}\n{}",
                    block.section,
                    block.line,
                    block.commands,
                    self.logs()
                ),
                Err(RecvTimeoutError::Disconnected) => panic!(
                    "{}, line {}: the shell ended:\n{printed}",
                    block.section, block.line
                ),
            }
        }
    }

    /// Runs a block and compares the output with the guide.
    fn follow(&mut self, block: &Block) {
        let start = Instant::now();
        let mut first = None;
        loop {
            let (printed, failed) = self.type_in(block);
            let wrong = match (&failed, &block.printed) {
                (Some(failed), _) if !block.fails => Some(format!("{failed}\n{printed}")),
                (_, Some(wanted)) => difference(&printed, &self.here(wanted)),
                _ => None,
            };
            let Some(wrong) = wrong else {
                return;
            };
            let again = block.retry && start.elapsed() < LIMIT;
            assert!(
                again,
                "{}, line {}: {wrong}\ncommands:\n{}\n{}\nwhat was wrong first: {first:?}",
                block.section,
                block.line,
                block.commands,
                self.logs()
            );
            first.get_or_insert(wrong);
            std::thread::sleep(Duration::from_millis(200));
        }
    }

    /// The ends of the members' logs, for a failure message.
    fn logs(&self) -> String {
        let mut all = String::new();
        for machine in self.machines() {
            let Ok(log) = std::fs::read_to_string(machine.join("log")) else {
                continue;
            };
            let lines: Vec<&str> = log.lines().collect();
            let last = &lines[lines.len().saturating_sub(8)..];
            all += &format!("--- {}\n{}\n", machine.display(), last.join("\n"));
        }
        all
    }

    fn machines(&self) -> Vec<PathBuf> {
        let found = std::fs::read_dir(self.dir.path().join("machines"));
        found
            .into_iter()
            .flatten()
            .flatten()
            .map(|entry| entry.path())
            .collect()
    }
}

impl Drop for Desk {
    fn drop(&mut self) {
        let _ = self.shell.kill();
        let _ = self.shell.wait();
        for machine in self.machines() {
            if let Ok(pid) = std::fs::read_to_string(machine.join("pid")) {
                let mut kill = Command::new("kill");
                let _ = kill.args(["-9", pid.trim()]).stderr(Stdio::null()).status();
            }
        }
    }
}

/// A port that is free on the address of every machine.
fn free(held: &mut Ports) -> u16 {
    loop {
        let port = held.take();
        let everywhere =
            (2..=6).all(|host| TcpListener::bind((Ipv4Addr::new(127, 0, 0, host), port)).is_ok());
        if everywhere {
            return port;
        }
    }
}

fn guide(name: &str) -> Vec<Block> {
    let path = xtask::root().join("docs").join(name);
    let text =
        std::fs::read_to_string(&path).unwrap_or_else(|why| panic!("{}: {why}", path.display()));
    let found = blocks(&text);
    assert!(found.len() > 5, "{name} has {} blocks", found.len());
    found
}

/// The blocks of a guide for members with `--join`.
fn with_join(name: &str) -> Vec<Block> {
    let mut found = guide(name);
    found.retain(|block| !block.has_static_flags() && block.section != SINGLE_MEMBER);
    found
}

/// Panics unless the programs that the guides need are installed.
fn require_tools() {
    for (program, word) in [("bash", "--version"), ("curl", "--version")] {
        let answer = Command::new(program)
            .arg(word)
            .stdout(Stdio::null())
            .status();
        assert!(
            answer.is_ok_and(|status| status.success()),
            "this test needs {program}"
        );
    }
}

#[test]
#[ignore = "needs curl"]
fn the_commands_of_the_operations_guide_work() {
    require_tools();
    let mut desk = Desk::new();
    for block in [with_join(SET_UP), with_join(MEMBERS)].concat() {
        desk.follow(&block);
    }
    for copy in ["desk", "machines/m4/etc/etcd"] {
        let file = std::fs::metadata(desk.dir.path().join(copy).join("cluster.secret"));
        let mode = file.expect("the secret").permissions().mode();
        assert_eq!(mode & 0o077, 0, "other users can read the secret in {copy}");
    }
}

#[test]
fn the_example_in_the_package_has_the_settings_of_the_guide() {
    let blocks = with_join(SET_UP);
    let in_guide: Vec<String> = (blocks.iter().flat_map(|block| block.commands.lines()))
        .filter(|line| line.starts_with("ETCD_"))
        .map(|line| format!("#{}", line.replace("$1", "1")))
        .collect();
    let example = include_str!("../../../../deploy/debian/etcd.default").lines();
    let in_example: Vec<&str> = example.filter(|line| line.starts_with("#ETCD_")).collect();
    assert_eq!(in_example, in_guide);
}

#[test]
#[ignore = "needs curl"]
fn the_commands_for_static_flags_work() {
    require_tools();
    let mut desk = Desk::new();
    // These sections are for both kinds of members.
    let shared = ["1.", "2.", "3.", "Replace a member"];
    let mut blocks = [guide(SET_UP), guide(MEMBERS)].concat();
    blocks.retain(|block| {
        block.has_static_flags() || shared.iter().any(|it| block.section.starts_with(it))
    });
    assert!(blocks.iter().any(Block::has_static_flags));
    for block in blocks {
        desk.follow(&block);
    }
}

#[test]
#[ignore = "needs curl"]
fn the_commands_for_a_single_member_work() {
    require_tools();
    let mut desk = Desk::new();
    let mut first_start = guide(SET_UP);
    first_start.retain(|block| block.section == SINGLE_MEMBER);
    assert!(!first_start.is_empty());
    for block in with_join(SET_UP) {
        if block.section.starts_with("4.") {
            first_start.drain(..).for_each(|it| desk.follow(&it));
        } else {
            desk.follow(&block);
        }
    }
}

#[test]
fn no_section_of_these_guides_has_commands_that_are_not_run() {
    let bad = "```sh\n    run\n```\n\n    indented\n\n```bash\nother\n```\n";
    assert_eq!(untyped(bad), ["    indented", "```bash", "```"]);
    for name in [SET_UP, MEMBERS, RECOVERY] {
        let text = std::fs::read_to_string(xtask::root().join("docs").join(name)).expect("a guide");
        assert_eq!(
            untyped(&text),
            [""; 0],
            "{name}: put commands into a block marked sh"
        );
    }
}

/// Runs every section in order, on the cluster of the set-up guide.
#[test]
#[ignore = "needs curl"]
fn the_commands_of_the_disaster_recovery_guide_work() {
    require_tools();
    let mut desk = Desk::new();
    for block in with_join(SET_UP) {
        desk.follow(&block);
    }
    // A reader in an emergency has nothing of the shell that set the cluster up.
    desk.follow(&Block {
        commands: "rm env.sh; unset -f $(compgen -A function); unset ETCDCTL_{ENDPOINTS,CLUSTER_SECRET_FILE}\n".to_owned(),
        ..Block::default()
    });
    for block in guide(RECOVERY) {
        desk.follow(&block);
    }
}

/// Begins with members of etcd 3.5, and certificates of their own CA.
#[test]
#[ignore = "needs ETCD_35_DIR, curl"]
fn the_commands_of_the_upgrade_guide_work() {
    require_tools();
    assert!(etcd35().join("etcd").is_file());
    let mut desk = Desk::new();
    let dir = desk.dir.path().join("desk/pki");
    std::fs::create_dir(&dir).expect("a directory");
    let pki = Pki::new(&dir, "ca");
    std::fs::copy(pki.ca(), dir.join("ca.crt")).expect("a file");
    let _ = pki.issue("root", &CertParams::common_name("root"));
    for n in 1..=3 {
        let hosts = CertParams::hosts(&[&format!("127.0.0.{n}"), "127.0.0.1"]);
        let _ = pki.issue(&format!("m{n}"), &hosts.named("etcd-member"));
    }
    desk.follow(&Block {
        commands: include_str!("machines/etcd-cluster").to_owned(),
        ..Block::default()
    });
    for block in guide("start/from-etcd.md") {
        desk.follow(&block);
    }
}

#[test]
fn command_blocks_and_expected_output_are_parsed_from_a_guide() {
    let text = "## One\n\n```sh retry\necho a\n```\n\nwords\n\n```text\na…\n```\n### Two\n<!-- test\nhidden\n-->\n\n    not typed\n";
    let found = blocks(text);
    assert_eq!(found.len(), 2);
    assert_eq!(found[0].printed.as_deref(), Some("a…\n"));
    assert!(found[0].retry && !found[0].fails);
    assert_eq!(
        (found[1].section.as_str(), found[1].commands.as_str()),
        ("Two", "hidden\n")
    );
    let healthy = "http://b is well: took = 3.1ms\nhttp://a is well: took = 12µs\n";
    let wanted = "http://a is well: took = 1s\nhttp://b is well: took = 1ms\n";
    assert_eq!(difference(healthy, wanted), None);
    assert_eq!(
        difference(
            "Member 8f21ff9cd6f9c2bb added\n",
            "Member 9021ff9cd6f9c2b added\n"
        ),
        None
    );
    assert!(difference("a\n", "b\n").is_some());
    assert_eq!(difference("a\nc\n", "a\n…\nc\n"), None);
    assert_eq!(difference("a\nb\nb\nc\n", "a\n…\nc\n"), None);
    assert!(difference("a\nb\n", "a\n…\nc\n").is_some());
    assert!(line_is("a, b, c", "a…b…c") && !line_is("a, b", "a…b…c") && line_is("x", "…"));
}
