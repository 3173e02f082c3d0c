//! Input that etcd's program drops in silence.

use std::fs::File;
use std::io::{Seek as _, Write as _};

use ferrite_testkit::{ServerKind, launch};

use crate::common::{Run, Running, cluster_of, ferrite_etcdctl, run};

/// Runs a command line whose words have single spaces between them.
fn typed(endpoint: &str, line: &str, stdin: &[u8]) -> Run {
    let arguments = Vec::from_iter(["--endpoints", endpoint].into_iter().chain(line.split(' ')));
    run(&ferrite_etcdctl(), &[], &arguments, stdin)
}

#[track_caller]
fn output(endpoint: &str, line: &str) -> String {
    let run = typed(endpoint, line, b"");
    assert_eq!(run.code, Some(0), "{line}: {run:?}");
    run.stdout
}

fn saved(bytes: &[u8]) -> File {
    let mut file = tempfile::tempfile().unwrap();
    file.write_all(bytes).unwrap();
    file.rewind().unwrap();
    file
}

#[track_caller]
fn from_file(endpoint: &str, line: &str, file: File) -> String {
    let mut command = launch::command(ferrite_etcdctl());
    command
        .args(["--endpoints", endpoint])
        .args(line.split(' '));
    let output = command.stdin(file).output().unwrap();
    assert!(output.status.success(), "{line}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn surplus_input_is_refused_and_changes_nothing() {
    let cluster = cluster_of(ServerKind::Ferrite, 1, &[]);
    let at = cluster.member(0).address();
    for (line, stdin, code, message) in [
        ("put k two words", "", 128, "but got 3 arguments"),
        ("del k --prev-kv True", "", 1, "write --prev-kv=True"),
        ("txn", "\nput k v\n", 3, "ends too early"),
        ("get a b c", "", 128, "needs one argument as key"),
        ("watch a b c", "", 128, "at most one range_end"),
        ("watch -i --prefix", "", 128, "lines of standard input"),
        ("defrag 127.0.0.1:1", "", 128, "--endpoints"),
        ("defrag --cluster false", "", 128, "--flag=false"),
        ("endpoint status m2", "", 128, "--endpoints"),
        ("lease list 1", "", 128, "accepts no arguments"),
        ("check perf m", "", 128, "accepts no arguments"),
        ("role grant-permission r read a b c", "", 128, "too many"),
        ("role grant-permission r read ", "", 128, "an empty key"),
        ("user add u --interactive=false", "", 1, "input is empty"),
        (
            "user add u --no-password --new-user-password=p",
            "",
            128,
            "exclude",
        ),
        ("txn", "\nput doc {\"size\": 3}\n\n\n", 128, "Line 2"),
        ("txn", "\nput k \"open\n\n\n", 3, "not closed"),
        ("txn", "\nput k v\n\n\nput l v\n", 3, "Line 5"),
        (
            "txn",
            "ver(\"k\") = \"0\" && ver(\"k\") = \"1\"\n\nput k v\n\n\n",
            3,
            "its own line",
        ),
    ] {
        let run = typed(at, line, stdin.as_bytes());
        assert_eq!(run.code, Some(code), "{line}: {run:?}");
        assert!(run.stderr.contains(message), "{line}: {run:?}");
    }
    assert_eq!(output(at, "get  --prefix") + &output(at, "user list"), "");
}

#[test]
fn a_transaction_runs_however_its_file_is_saved() {
    let cluster = cluster_of(ServerKind::Ferrite, 1, &[]);
    let at = cluster.member(0).address();
    let text = "ver(\"k\") = \"0\"\r\n\r\nput k \"é b\"\r\n\r\nget k\r\n";
    let marked = format!("\u{feff}{text}");
    let utf16 = Vec::from_iter(marked.encode_utf16().flat_map(u16::to_le_bytes));
    let short = text.strip_suffix("\r\n\r\nget k\r\n").unwrap();
    for file in [text.as_bytes(), marked.as_bytes(), &utf16, short.as_bytes()] {
        let done = from_file(at, "txn", saved(file));
        assert_eq!(done, "SUCCESS\n\nOK\n");
        let value = output(at, "get k --hex --print-value-only");
        assert_eq!(value, "\\xc3\\xa9\\x20\\x62\n");
        output(at, "del k");
    }
    // A program may keep the pipe open until it has the result.
    let mut caller = Running::start(&ferrite_etcdctl(), &["--endpoints", at, "txn"]);
    caller.write("\u{feff}\nput k v\n\n");
    assert_eq!(caller.line(), "SUCCESS");
}

#[test]
fn a_user_gets_the_password_and_the_ranges_as_they_were_given() {
    let cluster = cluster_of(ServerKind::Ferrite, 1, &["--bcrypt-cost=4"]);
    let at = cluster.member(0).address();
    let passwords = saved(b"a long pass phrase\r\n\n");
    for user in ["u", "root"] {
        let line = format!("user add {user} --interactive=false");
        from_file(at, &line, passwords.try_clone().unwrap());
    }
    for line in [
        "role add r",
        "user grant-role u r",
        "role grant-permission r read  m",
        // The second grant for the prefix must replace the first, although the key has another permission.
        "role grant-permission r read p",
        "role grant-permission r readwrite p --prefix",
        "role grant-permission r read p --prefix",
        "auth enable",
    ] {
        output(at, line);
    }
    for (password, line, refusal) in [
        ("a long pass phrase", "get b", ""),
        ("a long pass phrase", "get p1", ""),
        ("a long pass phrase", "get m", "permission denied"),
        ("a long pass phrase", "put p1 v", "permission denied"),
        ("a", "get b", "authentication failed"),
    ] {
        let run = typed(at, &format!("--user=u {line}"), password.as_bytes());
        assert_eq!(run.code == Some(0), refusal.is_empty(), "{line}: {run:?}");
        assert!(run.stderr.contains(refusal), "{line}: {run:?}");
    }
}
