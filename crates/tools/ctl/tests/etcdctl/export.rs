//! `export` and `import`.

use std::fmt::Write as _;

use ferrite_testkit::Cluster;

use crate::common::{Run, at_each, cluster_of, ferrite_etcdctl, run};

fn ctl(cluster: &Cluster, line: &str, input: &str) -> Run {
    let endpoints = ["--endpoints", cluster.member(0).address()];
    let arguments = Vec::from_iter(endpoints.into_iter().chain(line.split(' ')));
    run(&ferrite_etcdctl(), &[], &arguments, input.as_bytes())
}

#[test]
#[ignore = "needs ETCD_ORACLE_DIR"]
fn an_import_writes_exact_bytes_or_nothing_and_an_export_returns_them() {
    at_each(|kind| {
        let cluster = cluster_of(kind, 1, &["--max-txn-ops=50", "--bcrypt-cost=4"]);
        let mut file = "etcdctl export 1\nkey \"app/\\x00 \"\n  \"\\xff\\r\"\n  |\n".to_owned();
        for number in 100..400 {
            writeln!(file, "key app/{number}\n  | {{\"n\": {number}}}").unwrap();
        }
        let large = |bytes| format!("{file}key app/large\n  | {}\nend\n", "x".repeat(bytes));
        for line in [
            "user add root:x",
            "user grant-role root root",
            "role add app",
            "role grant-permission app readwrite app/ --prefix",
            "user add app:x",
            "user grant-role app app",
            "put app/100 old",
            "auth enable",
        ] {
            assert_eq!(ctl(&cluster, line, "").code, Some(0), "{line}");
        }
        let app = |line: &str, input: &str| ctl(&cluster, &format!("--user=app:x {line}"), input);
        for (input, cause) in [
            (file.clone(), "incomplete"),
            (format!("{file}key other\nend"), "the key other: "),
            (large(1_700_000), "the value of app/large"),
        ] {
            let refused = app("import", &input);
            assert!(
                refused.code != Some(0) && refused.stderr.contains(cause),
                "{refused:?}"
            );
        }
        let (file, before) = (
            large(1_200_000),
            "etcdctl export 1\nkey app/100\n  | old\nend\n",
        );
        let preview = app("import --dry-run", &file).stdout;
        assert!(
            preview.contains("\nchange  app/100\ncreate  app/101\n"),
            "{preview}"
        );
        assert_eq!(app("export app/ --prefix", "").stdout, before);

        assert_eq!(
            app("import", &file.replace('\n', "\r\n")).stdout,
            "Imported 302 keys.\n"
        );
        assert!(app("export app/ --prefix", "").stdout == file);
        assert_eq!(
            app("get app/101 --print-value-only", "").stdout,
            "{\"n\": 101}\n"
        );
        assert_eq!(app("export app/ --prefix --rev=2", "").stdout, before);
        assert!(
            app("import --dry-run", &file)
                .stdout
                .starts_with("Would write 302 keys, of which 0 would differ")
        );
        assert_eq!(
            [app("du app/", "").code, app("du", "").code],
            [Some(0), Some(1)]
        );
    });
}
