//! `history`.

use crate::common::{at_each, cluster_of, ctl_at};

#[test]
#[ignore = "needs ETCD_35_DIR"]
fn history_refuses_an_etcd_that_may_end_it_early() {
    let cluster = cluster_of(ferrite_testkit::ServerKind::Etcd35, 1, &[]);
    let run = ctl_at(cluster.member(0).address(), &["history", "a"]);
    assert!(
        run.code == Some(4) && run.stderr.contains("cannot tell where"),
        "{run:?}"
    );
}

#[test]
#[ignore = "needs ETCD_ORACLE_DIR"]
fn history_prints_each_change_since_the_compaction_and_ends() {
    at_each(|kind| {
        let cluster = cluster_of(kind, 1, &[]);
        let ctl = |args: &[&str]| {
            let run = ctl_at(cluster.member(0).address(), args);
            assert_eq!(run.code, Some(0), "{args:?}: {run:?}");
            run
        };
        assert_eq!(ctl(&["history", "a"]).stderr, "No change was found.\n");
        for (key, value) in [("a", "x\ny"), ("a/b", "\x1b"), ("a", "x\nz")] {
            ctl(&["put", key, value]);
        }
        ctl(&["del", "a"]);
        ctl(&["put", "other", "key"]);
        assert_eq!(
            ctl(&["history", "a"]).stdout,
            "revision 2  create  a\n    x\n    y\nrevision 4  change  a\n    x\n    z\nrevision 5  delete  a\n"
        );
        let diff = ctl(&["history", "a", "--prefix", "--diff"]).stdout;
        let middle = "revision 3  create  a/b\n  + \"\\x1b\"\nrevision 4  change  a\n    x\n  - y\n  + z\nrevision 5  delete  a\n  - x\n  - z\n";
        assert!(diff.ends_with(middle), "{diff}");
        ctl(&["compaction", "4"]);
        let rest = ctl(&["history", "", "--prefix", "-w", "json"]);
        assert_eq!(
            Vec::from_iter(rest.stdout.lines()),
            [
                r#"{"revision":4,"action":"change","key":"a","value":"x\nz"}"#,
                r#"{"revision":5,"action":"delete","key":"a"}"#,
                r#"{"revision":6,"action":"create","key":"other","value":"key"}"#,
            ]
        );
        assert!(
            rest.stderr.contains("before revision 4 are compacted"),
            "{rest:?}"
        );
    });
}
