//! `get --kubernetes`. `testing/testkit` compares its output with that of a real API server.

use ferrite_testkit::ServerKind;

use crate::common::{cluster_of, ferrite_etcdctl, run};

#[test]
fn objects_and_other_values_become_yaml_documents() {
    let cluster = cluster_of(ServerKind::Ferrite, 1, &[]);
    let etcdctl = |line: &str, stdin: &[u8]| {
        let arguments = ["--endpoints", cluster.member(0).address()]
            .into_iter()
            .chain(line.split(' '));
        run(
            &ferrite_etcdctl(),
            &[],
            &arguments.collect::<Vec<_>>(),
            stdin,
        )
    };
    etcdctl(
        "put /a",
        b"k8s\0\n\x0c\n\x02v1\x12\x06Secret\x12\x10\n\x03\n\x01a\x12\x09\n\x02pw\x12\x03abc",
    );
    etcdctl("put /b\nkind:", b"k8s:enc:\xff");
    let secret = "apiVersion: v1\ndata:\n  pw: YWJj\nkind: Secret\nmetadata:\n  name: a\n  resourceVersion: \"2\"\n";
    assert_eq!(
        etcdctl("get --kubernetes --prefix /", b"").stdout,
        format!(
            "---\n# \"/a\"\n# --show-secrets shows what is masked.\n{}---\n# \"/b\\nkind:\"\n!!binary azhzOmVuYzr/\n",
            secret.replace("YWJj", "(masked, length 3)")
        )
    );
    let shown = etcdctl("get --kubernetes --show-secrets --print-value-only /a", b"");
    assert_eq!(shown.stdout, format!("---\n{secret}"));
    // A frame of Kubernetes 1.38, and one with an unknown algorithm.
    let frame = b"\0k8s\0\xdd\xf2H\xe3k8s\0\n\x0c\n\x02v1\x12\x06Secret\x12\x10\n\x03\n\x01a\x12\t\n\x02pw\x12\x03abc";
    etcdctl("put framed/1", frame);
    etcdctl("put framed/2", b"\0k8s\x07abc");
    let framed = etcdctl("get --kubernetes --prefix framed/", b"").stdout;
    assert!(framed.contains("  pw: (masked, length 3)\n"), "{framed}");
    assert!(
        framed.ends_with("masked.\n(masked, length 8)\n"),
        "{framed}"
    );
    let shown = etcdctl("get --kubernetes --show-secrets framed/2", b"").stdout;
    assert!(shown.contains("abc"), "{shown}");
    for line in [
        "get /a --show-secrets",
        "get /a --kubernetes -w json",
        "get /a --kubernetes --keys-only",
    ] {
        let refused = etcdctl(line, b"");
        assert_eq!(
            (refused.code, refused.stdout.as_str()),
            (Some(128), ""),
            "{line}"
        );
        assert!(refused.stderr.contains("`--kubernetes`"), "{refused:?}");
    }
}
