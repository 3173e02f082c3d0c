//! `top` with and without a terminal, of a healthy cluster and of one with problems.

use std::io::Write;
use std::process::{Command, Stdio};

use ferrite_testkit::{Member, ServerKind};
use rustix::termios::{Winsize, tcsetwinsize};

use crate::common::{Terminal, cluster_of, ctl, eventually, ferrite_etcdctl};

#[test]
#[ignore = "needs ETCD_ORACLE_DIR"]
fn top_shows_every_member_of_a_cluster() {
    let cluster = cluster_of(ServerKind::Ferrite, 3, &[]);
    let endpoints: Vec<&str> = cluster.members().iter().map(Member::address).collect();
    let endpoints = endpoints.join(",");
    let top = |more: &[&str]| {
        let args = ["--endpoints", &endpoints, "top", "--interval=100ms"];
        ctl(&[&args[..], more].concat())
    };
    let text = top(&["--once"]);
    assert_eq!((text.code, &text.stderr[..]), (Some(0), ""), "{text:?}");
    let lines: Vec<&str> = text.stdout.lines().collect();
    assert!(
        lines[0].contains("   3 of 3 members answer   leader m"),
        "{text:?}"
    );
    assert!(lines[1].starts_with("writes "), "{text:?}");
    assert!(lines[3].starts_with("NAME  ID "), "{text:?}");
    for (name, line) in ["m0", "m1", "m2"].iter().zip(&lines[4..]) {
        assert!(
            line.starts_with(name) && line.ends_with("3.7.5"),
            "{text:?}"
        );
    }
    assert_eq!(text.stdout.matches("  leader    ").count(), 1, "{text:?}");
    assert_eq!(text.stdout.matches("  follower  ").count(), 2, "{text:?}");
    assert!(
        !text.stdout.contains("Note: "),
        "a healthy cluster needs no word: {text:?}"
    );
    assert!(text.stdout.contains("\nCLIENT "), "{text:?}");
    assert!(!top(&["--once", "--rows=0"]).stdout.contains("CLIENT"));

    cluster.member(2).kill9();
    // If the killed member was the leader, another must be elected first.
    eventually("what is left of the cluster", || {
        let json = top(&["--once", "-w", "json"]);
        assert_eq!(json.code, Some(0), "{json:?}");
        json.stdout.contains("\"name\":\"m2\",\"id\":")
            && json.stdout.contains("\"answers\":false,\"error\":\"")
            && json.stdout.matches("\"role\":\"leader\"").count() == 1
            && json.stdout.contains("the next loss stops all writes")
            && json.stdout.lines().count() == 1
    });
    let text = top(&["--once"]).stdout;
    assert!(text.contains("   2 of 3 members answer   "), "{text}");
    assert!(
        text.contains("Note: 1 of 3 members did not answer"),
        "{text}"
    );
}

#[test]
#[ignore = "needs ETCD_ORACLE_DIR"]
fn top_restores_the_terminal_on_exit() {
    let cluster = cluster_of(ServerKind::Ferrite, 1, &[]);
    let mut terminal = Terminal::open();
    let before = rustix::termios::tcgetattr(terminal.slave()).unwrap();
    for key in [b"q", b"\x03"] {
        let mut child = Command::new(ferrite_etcdctl())
            .args([
                "--endpoints",
                cluster.member(0).address(),
                "top",
                "--interval=100ms",
            ])
            .env("NO_COLOR", if key == b"q" { "1" } else { "" })
            .stdin(terminal.slave())
            .stdout(terminal.slave())
            .stderr(Stdio::null())
            .spawn()
            .unwrap();
        let mut screen = String::new();
        // Waits for two updates of the screen.
        terminal.until(&mut screen, "\x1b[J");
        terminal.until(&mut screen, "\x1b[J");
        assert!(screen.starts_with("\x1b[?1049h\x1b[?25l"), "{screen:?}");
        assert!(
            screen.contains("etcdctl top   every 100ms   q ends it"),
            "{screen:?}"
        );
        assert!(
            screen.contains("1 of 1 members answer   leader m0"),
            "{screen:?}"
        );
        let is_styled = ["\x1b[7m", "\x1b[1m", "\x1b[0m"].map(|style| screen.contains(style));
        assert_eq!(is_styled, [key != b"q"; 3], "{screen:?}");
        terminal.master.write_all(b"s").unwrap();
        eventually("only the slowest requests", || {
            let mut page = String::new();
            terminal.until(&mut page, "\x1b[J");
            page.contains("SLOWEST ") && !page.contains("WATCHERS")
        });
        if key == b"\x03" {
            // The terminal does not control the test's processes, so it does not turn Ctrl-C into a signal.
            let pid = child.id().to_string();
            let sent = Command::new("kill").args(["-INT", &pid]).status().unwrap();
            assert!(sent.success());
        } else {
            terminal.master.write_all(key).unwrap();
        }
        terminal.until(&mut screen, "\x1b[?25h\x1b[?1049l");
        assert_eq!(child.wait().unwrap().code(), Some(0));
        let after = rustix::termios::tcgetattr(terminal.slave()).unwrap();
        assert_eq!(after.local_modes, before.local_modes);
    }
}

#[test]
#[ignore = "needs ETCD_ORACLE_DIR"]
fn tables_fit_the_terminal() {
    let cluster = cluster_of(ServerKind::Ferrite, 1, &[]);
    let status = [
        "--endpoints",
        cluster.member(0).address(),
        "endpoint",
        "status",
        "-w",
        "table",
    ];
    let mut terminal = Terminal::open();
    let size = Winsize {
        ws_row: 24,
        ws_col: 80,
        ws_xpixel: 0,
        ws_ypixel: 0,
    };
    tcsetwinsize(&terminal.master, size).unwrap();
    let mut child = Command::new(ferrite_etcdctl())
        .args(status)
        .stdin(Stdio::null())
        .stdout(terminal.slave())
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    let mut screen = String::new();
    // The last column is in the last table.
    while !screen.contains("DOWNGRADE ENABLED") {
        terminal.until(&mut screen, "┘\r\n");
        screen.push(' ');
    }
    assert_eq!(child.wait().unwrap().code(), Some(0));
    assert!(screen.matches("ENDPOINT").count() > 1, "{screen}");
    // A character that was read in two pieces appears as replacement characters.
    let width = |line: &str| line.trim().replace('\u{fffd}', "").chars().count();
    assert!(screen.lines().all(|line| width(line) <= 80), "{screen}");
    // In a file, the table may have any width.
    let table = ctl(&status).stdout;
    assert_eq!(table.matches("ENDPOINT").count(), 1, "{table}");
    assert!(
        table.lines().any(|line| line.chars().count() > 80),
        "{table}"
    );
}

#[test]
fn top_reports_unsupported_options() {
    for (args, code, error) in [
        (&["x"][..], 128, "top command accepts no arguments"),
        (&["--window=day"], 128, "--window must be minute or hour"),
        (&["--rows=101"], 128, "--rows must be 100 at most"),
        (
            &["--interval=1ms"],
            128,
            "--interval must be 100ms at least",
        ),
        (
            &["-w", "fields"],
            4,
            "fields not supported as output format",
        ),
        (
            &["--endpoints=127.0.0.1:1", "--interval=100ms", "--once"],
            1,
            "no member answers",
        ),
    ] {
        let run = ctl(&[&["top"][..], args].concat());
        assert_eq!(
            (run.code, run.stderr),
            (Some(code), format!("Error: {error}\n")),
            "{args:?}"
        );
    }
}
