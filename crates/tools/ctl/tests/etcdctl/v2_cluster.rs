//! `ETCDCTL_API=2 etcdctl member list` and `cluster-health` while members stop and start, and the command lines that
//! run as version 3 in spite of the variable.

use ferrite_testkit::{CertParams, Cluster, Pki, ServerKind};

use crate::common::{Run, cluster_of, ctl_with, eventually};

fn v2(endpoints: &str, args: &[&str]) -> Run {
    let mut all = vec!["--endpoints", endpoints];
    all.extend(args);
    ctl_with(&[("ETCDCTL_API", "2")], &all)
}

/// Checks the lines; returns the name of the leader.
fn leader(run: &Run, members: usize) -> Option<String> {
    assert_eq!(run.code, Some(0), "{run:?}");
    let lines: Vec<&str> = run.stdout.lines().collect();
    assert_eq!(lines.len(), members, "{run:?}");
    let mut ids = Vec::new();
    let mut leaders = Vec::new();
    for line in lines {
        let (id, rest) = line.split_once(": ").unwrap();
        ids.push(u64::from_str_radix(id, 16).unwrap());
        let words: Vec<&str> = rest.split(' ').collect();
        let [name, peer, client, leads] = words[..] else {
            panic!("{line}");
        };
        let name = name.strip_prefix("name=").unwrap();
        assert!(peer.starts_with("peerURLs=http://127.0.0.1:"), "{line}");
        assert!(client.starts_with("clientURLs=http://127.0.0.1:"), "{line}");
        match leads {
            "isLeader=true" => leaders.push(name.to_owned()),
            "isLeader=false" => {}
            _ => panic!("{line}"),
        }
    }
    assert!(ids.is_sorted(), "{run:?}");
    assert!(leaders.len() <= 1, "{run:?}");
    leaders.pop()
}

#[test]
#[ignore = "needs ETCD_ORACLE_DIR"]
fn v2_commands_show_the_leader_and_do_not_wait_for_a_stopped_member() {
    let cluster = cluster_of(ServerKind::Etcd, 3, &[]);
    let mut running = Vec::from_iter(cluster.members());
    let first = leader(&v2(running[0].address(), &["member", "list"]), 3).unwrap();
    for member in &running {
        assert_eq!(
            leader(&v2(member.address(), &["member", "list"]), 3),
            Some(first.clone())
        );
    }
    let health = v2(running[0].address(), &["cluster-health"]);
    assert_eq!(health.code, Some(0));
    assert!(
        health.stdout.ends_with("\ncluster is healthy\n"),
        "{health:?}"
    );

    // The first member of the list hangs.
    let position = running.iter().position(|m| m.name() != first).unwrap();
    let hanging = running.remove(position);
    hanging.pause();
    let both = format!("{},{}", hanging.address(), running[0].address());
    // A command that waited for this member would reach its total timeout.
    let list = ["--timeout=1h", "--total-timeout=20s", "member", "list"];
    assert_eq!(leader(&v2(&both, &list), 3), Some(first.clone()));
    let health = v2(&both, &["cluster-health"]);
    assert_eq!(health.code, Some(5), "{health:?}");
    assert!(
        health.stdout.contains("are all unreachable\n"),
        "{health:?}"
    );
    assert!(
        health.stdout.ends_with("\ncluster is degraded\n"),
        "{health:?}"
    );
    hanging.resume();
    running.push(hanging);
    eventually("the cluster is healthy", || {
        v2(running[0].address(), &["cluster-health"]).code == Some(0)
    });

    // After the leader has died, the list waits for the new one.
    let first = leader(&v2(running[0].address(), &["member", "list"]), 3).unwrap();
    let position = running.iter().position(|m| m.name() == first).unwrap();
    running.remove(position).kill9();
    let second = leader(&v2(running[0].address(), &["member", "list"]), 3).unwrap();
    assert_ne!(second, first);

    // Without a quorum, the list shows what the last member knows, and no leader.
    let position = running.iter().position(|m| m.name() == second).unwrap();
    running.remove(position).kill9();
    let args = ["--total-timeout=3s", "member", "list"];
    let alone = v2(running[0].address(), &args);
    assert_eq!(leader(&alone, 3), None, "{alone:?}");

    let health = v2(
        running[0].address(),
        &["--total-timeout=1s", "cluster-health"],
    );
    assert_eq!(health.code, Some(5), "{health:?}");
    assert!(
        health.stdout.ends_with("\ncluster is unavailable\n"),
        "{health:?}"
    );
}

#[test]
#[ignore = "needs ETCD_ORACLE_DIR"]
fn v2_member_changes_have_etcds_v2_output() {
    let cluster = cluster_of(ServerKind::Etcd, 1, &[]);
    let endpoint = cluster.member(0).address();
    let ask = |args: &[&str]| v2(endpoint, &[&["member"][..], args].concat());
    let first = ask(&["list"]).stdout;
    let first_id = first.split(':').next().unwrap().to_owned();
    let peer = first.split("peerURLs=").nth(1).unwrap();
    let peer = peer.split(' ').next().unwrap();

    let added = ask(&["add", "new", "http://127.0.0.1:1"]);
    assert_eq!(added.code, Some(0), "{added:?}");
    let id = added.stdout.split_whitespace().nth(6).unwrap().to_owned();
    let number = |id: &str| u64::from_str_radix(id, 16).unwrap();
    let mut cluster = [
        (number(&first_id), format!("m0={peer}")),
        (number(&id), "new=http://127.0.0.1:1".to_owned()),
    ];
    cluster.sort();
    assert_eq!(
        added.stdout,
        format!(
            "Added member named new with ID {id} to cluster\n\nETCD_NAME=\"new\"\nETCD_INITIAL_CLUSTER=\"{},{}\"\nETCD_INITIAL_CLUSTER_STATE=\"existing\"\n",
            cluster[0].1, cluster[1].1
        )
    );
    // A cluster of two whose second member never started has no quorum, so it cannot be changed.
    let alone = ["--total-timeout=1s", "member", "list"];
    let list = v2(endpoint, &alone).stdout;
    assert!(
        list.contains(&format!("{id}[unstarted]: peerURLs=http://127.0.0.1:1\n")),
        "{list}"
    );
}

#[test]
#[ignore = "needs ETCD_ORACLE_DIR"]
fn v2_member_remove_and_update_have_etcds_v2_output() {
    let cluster = cluster_of(ServerKind::Etcd, 3, &[]);
    let endpoint = cluster.member(0).address();
    let ask = |args: &[&str]| v2(endpoint, &[&["member"][..], args].concat());
    let list = ask(&["list"]).stdout;
    let id_of = |name: &str| {
        let line = list.lines().find(|l| l.contains(&format!("name={name} ")));
        line.unwrap().split(':').next().unwrap().to_owned()
    };
    let gone = id_of("m2");
    for (args, error) in [
        (&["add"][..], "Provide a name and a single member peerURL\n".to_owned()),
        (&["remove"], "Provide a single member ID\n".to_owned()),
        (
            &["update", "1"],
            "Provide an ID and a list of comma separated peerURL (0xabcd http://example.com,http://example1.com)\n".to_owned(),
        ),
        (&["update", "zz", "http://a:1"], "No such member: zz\n".to_owned()),
        (
            &["remove", "12ab"],
            "Couldn't find a member in the cluster with an ID of 12ab.\n".to_owned(),
        ),
        (
            &["remove", "m2"],
            format!(
                "Found a member named m2; if this is correct, please use its ID, eg:\n\tetcdctl member remove {gone}\n\nCouldn't find a member in the cluster with an ID of m2.\n"
            ),
        ),
    ] {
        let run = ask(args);
        assert_eq!(
            (run.code, run.stdout.as_str(), run.stderr),
            (Some(1), "", error)
        );
    }
    // etcd refuses membership changes during the first five seconds of a cluster.
    let patient = |args: &[&str]| {
        let mut last = ask(args);
        eventually("a change of the members", || {
            if last.code != Some(0) {
                last = ask(args);
            }
            last.code == Some(0)
        });
        last.stdout
    };
    let peers = list.lines().find(|l| l.starts_with(&gone)).unwrap();
    let peers = peers.split("peerURLs=").nth(1).unwrap();
    let peer = peers.split(' ').next().unwrap();
    assert_eq!(
        patient(&["update", &gone, peer]),
        format!("Updated member with ID {gone} in cluster\n")
    );
    assert_eq!(
        patient(&["remove", &gone]),
        format!("Removed member {gone} from cluster\n")
    );
    eventually("two members", || ask(&["list"]).stdout.lines().count() == 2);
}

/// The container image sets `ETCDCTL_API=2`, and kubeadm's users type the commands of version 3 into it.
#[tokio::test(flavor = "multi_thread")]
async fn other_command_lines_run_as_version_3() {
    let dir = tempfile::tempdir().unwrap();
    let pki = Pki::new(dir.path(), "ca");
    let server = pki.issue("server", &CertParams::hosts(&["127.0.0.1"]));
    let cluster = Cluster::builder()
        .encrypted_clients(pki.client(None))
        .extra_args(&[
            &format!("--cert-file={}", server.cert),
            &format!("--key-file={}", server.key),
        ])
        .start()
        .await;
    let (ca, file) = (pki.ca(), dir.path().join("saved.db"));
    let ask = |variables: &[(&str, &str)], line: &str| {
        let line = format!("--endpoints {} {line}", cluster.member(0).endpoint());
        let words: Vec<&str> = line.split(' ').collect();
        let variables = [variables, &[("ETCDCTL_API", "2")]].concat();
        let run = ctl_with(&variables, &words);
        assert_eq!(run.code, Some(0), "{line}: {run:?}");
        assert!(!run.logs.contains("ETCDCTL_API"), "{line}: {run:?}");
        run.stdout + &run.stderr
    };
    let save = format!("snapshot save {}", file.display());
    for (command, output) in [
        (save.as_str(), "Snapshot saved"),
        ("defrag", "Finished defragmenting"),
        ("member list", ", started, "),
        ("endpoint health", "is healthy"),
        ("put k v", "OK"),
        ("get k", "k\nv\n"),
    ] {
        for (variables, line) in [
            (&[][..], format!("--cacert {ca} {command}")),
            (&[], format!("{command} --cacert={ca}")),
            (&[("ETCDCTL_CACERT", ca.as_str())], command.to_owned()),
        ] {
            let printed = ask(variables, &line);
            assert!(printed.contains(output), "{line}: {printed}");
        }
    }
    assert!(ask(&[], "help put").contains("--lease"));
    // A flag or variable that only version 2 has keeps its output.
    let (old, new) = (("ETCDCTL_CA_FILE", &ca[..]), ("ETCDCTL_CACERT", &ca[..]));
    assert!(ask(&[old, new], "member list").contains("isLeader=true"));
    assert!(ask(&[new], &format!("--ca-file {ca} member list")).contains("isLeader=true"));
}
