//! Runs the same commands with Debian's etcdctl 3.4 and with Ferrite's, where the output has not changed since,
//! against servers of etcd and Ferrite.

use std::path::Path;

use ferrite_testkit::ServerKind;

use crate::common::{SERVERS, cluster_of, ferrite_etcdctl, run};

const FORMS: [&str; 5] = ["simple", "json", "fields", "protobuf", "table"];

#[test]
#[ignore = "needs ETCD_ORACLE_DIR, ETCD_34"]
fn output_matches_etcdctl_3_4() {
    let debian = ferrite_testkit::ServerKind::Etcd34
        .server()
        .with_file_name("etcdctl");
    for etcd in SERVERS {
        printed_alike(etcd, &debian);
    }
}

fn printed_alike(etcd: ServerKind, debian: &Path) {
    let cluster = cluster_of(etcd, 1, &["--bcrypt-cost=4"]);
    let on = |program: &Path, args: &[&str]| {
        let all = [&["--endpoints", cluster.member(0).address()][..], args].concat();
        // etcdctl 3.4 needs no `ETCDCTL_API`, because version 3 is its default.
        run(program, &[], &all, b"")
    };
    for args in [
        &["put", "foo", "<bar>\u{e9}\u{1f600}"][..],
        &["put", "foo", "two\nlines"],
        &["put", "foo2", "\\ \" \u{7f} \u{301}"],
        &["put", "empty", ""],
        &["lease", "grant", "1000"],
        &["user", "add", "u:pw"],
        &["role", "add", "r"],
        &["role", "grant-permission", "r", "readwrite", "a", "b"],
        &["user", "grant-role", "u", "r"],
    ] {
        let done = on(&ferrite_etcdctl(), args);
        assert_eq!(done.code, Some(0), "{args:?} {done:?}");
        if args[0] == "lease" {
            let id = done.stdout.split(' ').nth(1).unwrap();
            let with = format!("--lease={id}");
            assert_eq!(
                on(&ferrite_etcdctl(), &["put", "leased", "x", &with]).code,
                Some(0)
            );
        }
    }
    for read in [
        &["get", "foo"][..],
        &["get", "foo", "--hex"],
        &["get", "foo", "--rev=2"],
        &["get", "f", "--prefix"],
        &["get", "f", "--prefix", "--limit=1"],
        &[
            "get",
            "",
            "--from-key",
            "--order=DESCEND",
            "--sort-by=MODIFY",
        ],
        &["get", "foo", "--keys-only"],
        &["get", "missing"],
        &["get", "leased"],
        &["del", "missing"],
        &["member", "list"],
        &["lease", "list"],
        &["alarm", "list"],
        &["user", "get", "u"],
        &["user", "list"],
        &["role", "get", "r"],
        &["role", "list"],
        &["endpoint", "hashkv"],
    ] {
        for form in FORMS {
            // Changed since 3.4: the format of tables, the revision of a hash, an additional field of the header,
            // and what `--hex` applies to.
            let changed = match (read[0], form) {
                (_, "table") => matches!(read[0], "member" | "endpoint"),
                ("endpoint", _) => true,
                ("member", "fields") => true,
                (_, "fields" | "json") => read.contains(&"--hex"),
                _ => false,
            };
            let args = [read, &["-w", form]].concat();
            let (debian, ferrite) = (on(debian, &args), on(&ferrite_etcdctl(), &args));
            if !changed {
                assert_eq!(
                    (ferrite.code, &ferrite.stdout, &ferrite.stderr),
                    (debian.code, &debian.stdout, &debian.stderr),
                    "{args:?}"
                );
            } else {
                assert_eq!(ferrite.code, debian.code, "{args:?} {ferrite:?}");
            }
        }
    }
}
