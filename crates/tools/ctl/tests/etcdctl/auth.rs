//! Users, roles and authentication: runs the same steps with etcd's `etcdctl` on one server and with Ferrite's on
//! another, and compares each step. Also passwords that are typed at a terminal.

use std::io::Write;
use std::path::Path;
use std::process::{Command, Stdio};

use ferrite_testkit::{Cluster, ServerKind};

use crate::common::{
    Run, Running, Terminal, at_each, cluster_of, ctl_at, ferrite_etcdctl, run, with_oracle_at_each,
    without_numbers,
};

/// Removes the IDs of members, clusters and leases, which differ between the two servers.
fn without_ids(text: &str) -> String {
    let names = ["_id\":", "ClusterID\" : ", "MemberID\" : "];
    without_numbers(text, &names)
}

struct Pair<'a> {
    dir: &'a Path,
    etcd: Cluster,
    ferrite: Cluster,
}

impl<'a> Pair<'a> {
    /// Starts etcd for etcd's `etcdctl`, and a server of this kind for Ferrite's.
    fn start(dir: &'a Path, kind: ServerKind) -> Self {
        let [etcd, ferrite] =
            [ServerKind::Etcd, kind].map(|kind| cluster_of(kind, 1, &["--bcrypt-cost=4"]));
        Self { dir, etcd, ferrite }
    }

    #[track_caller]
    fn step(&self, args: &[&str], stdin: &str) -> Run {
        let on = |program: &Path, endpoint: &str| {
            let all = [&["--endpoints", endpoint][..], args].concat();
            run(program, &[], &all, stdin.as_bytes())
        };
        // Runs both at the same time, because starting the programs takes most of the test.
        let (etcd, ferrite) = std::thread::scope(|scope| {
            let (program, endpoint) = (self.dir.join("etcdctl"), self.etcd.member(0).address());
            let etcd = scope.spawn(move || on(&program, endpoint));
            let ferrite = on(&ferrite_etcdctl(), self.ferrite.member(0).address());
            (etcd.join().unwrap(), ferrite)
        });
        let mut expected = without_ids(&etcd.stdout);
        let mut shown = without_ids(&ferrite.stdout);
        if args.contains(&"fields") {
            // etcd 3.7 omits a revision of zero.
            expected = expected.replace("\"Revision\" : 0\n", "");
        }
        if args.contains(&"protobuf") {
            // Not comparable: the header contains the IDs, which take nine or ten bytes each.
            (expected, shown) = (String::new(), String::new());
        }
        // etcd's program runs stty, which reports an error without a terminal.
        let errors: String = etcd
            .stderr
            .lines()
            .filter(|l| !l.starts_with("stty"))
            .map(|l| format!("{l}\n"))
            .collect();
        assert_eq!(
            (ferrite.code, &shown, &ferrite.stderr),
            (etcd.code, &expected, &errors),
            "{args:?}"
        );
        ferrite
    }
}

#[test]
#[ignore = "needs ETCD_ORACLE_DIR"]
fn user_and_role_commands_match_etcds_etcdctl() {
    with_oracle_at_each(users_and_roles);
}

fn users_and_roles(dir: &Path, etcd: ServerKind) {
    let pair = Pair::start(dir, etcd);
    // The output formats depend only on the program, so one server is enough to test them all.
    let forms: &[&str] = if etcd == ServerKind::Etcd {
        &["simple"]
    } else {
        &["simple", "json", "fields", "table", "protobuf"]
    };
    for form in forms {
        let (user, role) = (format!("u-{form}"), format!("r-{form}"));
        let (user, role) = (user.as_str(), role.as_str());
        let with_password = format!("{user}:pw");
        let steps: &[&[&str]] = &[
            &["user", "add", &with_password],
            &["role", "add", role],
            &["role", "grant-permission", role, "read", "a"],
            &["role", "grant-permission", role, "readwrite", "b", "c"],
            &["role", "grant-permission", role, "write", "p", "--prefix"],
            &["role", "grant-permission", role, "WRITE", "q", "--from-key"],
            &["role", "grant-permission", role, "read", "", "--prefix"],
            &["role", "get", role],
            &["role", "list"],
            &["user", "grant-role", user, role],
            &["user", "get", user],
            &["user", "get", user, "--detail"],
            &["user", "list"],
            &["user", "revoke-role", user, role],
            &["role", "revoke-permission", role, "a"],
            &["user", "passwd", user, "--interactive=false"],
            &["auth", "status"],
            &["user", "delete", user],
            &["role", "delete", role],
        ];
        for step in steps {
            // The notation of a range matters only when it is granted and when a role is displayed.
            let again =
                step[1] == "grant-permission" && step[3] != "readwrite" && *form != "simple";
            if !again || step.contains(&"--from-key") {
                pair.step(&[step, &["-w", form][..]].concat(), "new\n");
            }
        }
    }
    for step in [
        &["role", "add", "r"][..],
        &["role", "add", "r"],
        &["role", "get", "r"],
        &["role", "grant-permission", "r", "readwrite", "b", "c"],
        &["role", "grant-permission", "r", "write", "p", "--prefix"],
        &["role", "grant-permission", "r", "write", "q", "--from-key"],
        &["role", "revoke-permission", "r", "b", "c"],
        &["role", "revoke-permission", "r", "p", "--prefix"],
        &["role", "revoke-permission", "r", "q", "--from-key"],
        &["role", "revoke-permission", "r", "q"],
        &["user", "add", "u:pw"],
        &["user", "add", "u:pw"],
        &["user", "grant-role", "u", "nosuch"],
        &["user", "revoke-role", "u", "r"],
        &["user", "get", "nobody"],
        &["role", "get", "nothing"],
        &["user", "delete", "nobody"],
        &["role", "delete", "nothing"],
        &["user", "add", "flag", "--new-user-password=x:y"],
        &["user", "add", "none", "--no-password"],
        &["user", "add", "piped", "--interactive=false"],
    ] {
        pair.step(step, "pw\n");
    }
    for stdin in ["", "a\n", "a\nb\n", "a b\na b\n", "x\nx"] {
        pair.step(&["user", "add", "typed"], stdin);
    }
    pair.step(&["user", "passwd", "typed"], "n\nn\n");
    let grant = ["role", "grant-permission", "r", "read"];
    for range in [
        ["a", "b", "--prefix"],
        ["a", "b", "--from-key"],
        ["a", "--prefix", "--from-key"],
        ["", "--prefix", "--from-key"],
    ] {
        pair.step(&[&grant[..], &range].concat(), "");
    }
    for mistake in [
        &["user", "add"][..],
        &["user", "add", ":x"],
        &["user", "get"],
        &["user", "list", "x"],
        &["user", "delete"],
        &["user", "passwd"],
        &["user", "grant-role", "x"],
        &["user", "revoke-role", "x"],
        &["role", "add"],
        &["role", "get"],
        &["role", "delete", "a", "b"],
        &["role", "list", "x"],
        &["role", "grant-permission", "r", "read"],
        &["role", "grant-permission", "r", "nope", "k"],
        &["role", "revoke-permission", "r"],
        &["auth", "status", "x"],
        &["auth", "enable", "x"],
        &["auth", "disable", "x"],
        &["auth", "enable"],
        &["auth", "disable"],
    ] {
        pair.step(mistake, "");
    }
}

#[test]
#[ignore = "needs ETCD_ORACLE_DIR"]
fn users_may_do_what_their_roles_permit() {
    with_oracle_at_each(logins);
}

fn logins(dir: &Path, etcd: ServerKind) {
    let pair = Pair::start(dir, etcd);
    let root = "--user=root:pw";
    let user = ["--user", "u", "--password", "a:b"];
    for step in [
        // While authentication is off, user and password are ignored.
        &[root, "put", "k", "v"][..],
        &["user", "add", "root:pw"],
        &["user", "add", "u", "--new-user-password=a:b"],
        &["role", "add", "r"],
        &["role", "grant-permission", "r", "readwrite", "k"],
        &["user", "grant-role", "u", "r"],
        // This also creates the role root and grants it.
        &["auth", "enable"],
        &["get", "k"],
        &[root, "auth", "status"],
        &[root, "get", "k"],
        &["--user=root:wrong", "get", "k"],
        &["--user=nobody:pw", "get", "k"],
        &["--user=root", "--password=pw", "get", "k"],
        &["--user", "u", "--password", "a:b", "put", "k", "w"],
        &["--user", "u", "--password", "a:b", "get", "other"],
        &["--user", "u", "--password", "a:b", "del", "k", "--prefix"],
        &["--user", "u", "--password", "a:b", "user", "list"],
        &["--user", "u", "--password", "a:b", "watch", "other"],
        &[
            "--user",
            "u",
            "--password",
            "a:b",
            "watch",
            "k",
            "--rev=2",
            "--",
            "sh",
            "-c",
            "exit 3",
        ],
        &[
            root, "watch", "k", "--prefix", "--rev=2", "--", "sh", "-c", "exit 3",
        ],
        &["auth", "disable"],
        &[root, "user", "passwd", "u", "--interactive=false"],
    ] {
        pair.step(step, "new\n");
    }
    // Since 3.6 the permissions of the role root are printed, also for servers that do not send them.
    let args = [root, "role", "get", "root"];
    assert_eq!(
        ctl_at(pair.ferrite.member(0).address(), &args).stdout,
        "Role root\nKV Read:\n\t[, <open ended>\nKV Write:\n\t[, <open ended>\n"
    );
    pair.step(&["--user=root", "get", "k"], "pw\n");
    pair.step(&["--user=u", "get", "k", "-w", "json"], "new\n");
    pair.step(&["--user=u", "get", "k"], "");
    pair.step(&[&user[..], &["get", "k"]].concat(), "");
    pair.step(&[root, "auth", "disable"], "");
    pair.step(&["get", "k"], "");
}

#[test]
#[ignore = "needs ETCD_ORACLE_DIR"]
fn an_expired_token_is_renewed() {
    at_each(a_long_command);
}

fn a_long_command(etcd: ServerKind) {
    let cluster = cluster_of(etcd, 1, &["--bcrypt-cost=4", "--auth-token-ttl=1"]);
    let endpoint = cluster.member(0).address();
    let run_ferrite = |args: &[&str]| {
        let run = ctl_at(endpoint, args);
        assert_eq!(run.code, Some(0), "{args:?} {run:?}");
        run.stdout
    };
    run_ferrite(&["user", "add", "root:pw"]);
    run_ferrite(&["auth", "enable"]);
    let user = "--user=root:pw";
    let args = ["--endpoints", endpoint, user, "lock", "l", "--ttl=60", "--"];
    // The command runs for longer than a token is valid, so the key is deleted with a new token.
    let sleep = ["sh", "-c", "echo held; sleep 3"];
    let mut lock = Running::start(&ferrite_etcdctl(), &[&args[..], &sleep].concat());
    assert_eq!(lock.line(), "held");
    assert_eq!(lock.end(), Some(0));
    assert_eq!(
        run_ferrite(&[user, "get", "l/", "--prefix", "--keys-only"]),
        ""
    );
}

#[test]
#[ignore = "needs ETCD_ORACLE_DIR"]
fn a_terminal_does_not_show_passwords() {
    let cluster = cluster_of(ServerKind::Etcd, 1, &[]);
    let endpoint = cluster.member(0).address();
    let mut terminal = Terminal::open();
    let spawn = |terminal: &Terminal, args: &[&str]| {
        Command::new(ferrite_etcdctl())
            .args(["--endpoints", endpoint])
            .args(args)
            .stdin(terminal.slave())
            .stdout(terminal.slave())
            .stderr(Stdio::null())
            .spawn()
            .unwrap()
    };
    let before = rustix::termios::tcgetattr(terminal.slave()).unwrap();
    let mut child = spawn(&terminal, &["user", "add", "u"]);
    let mut screen = String::new();
    terminal.until(&mut screen, "Password of u: ");
    // A typing error, corrected with backspace.
    terminal.master.write_all(b"secreX\x7ft\n").unwrap();
    terminal.until(&mut screen, "Type password of u again for confirmation: ");
    terminal.master.write_all(b"secret\n").unwrap();
    terminal.until(&mut screen, "User u created\r\n");
    assert_eq!(child.wait().unwrap().code(), Some(0));
    assert_eq!(
        screen,
        "Password of u: \r\nType password of u again for confirmation: \r\nUser u created\r\n"
    );
    // Ctrl-C restores the settings of the terminal.
    let mut child = spawn(&terminal, &["user", "add", "v"]);
    terminal.until(&mut screen, "Password of v: ");
    terminal.master.write_all(b"se\x03").unwrap();
    assert_eq!(child.wait().unwrap().code(), Some(130));
    let after = rustix::termios::tcgetattr(terminal.slave()).unwrap();
    assert_eq!(after.local_modes, before.local_modes);
}
