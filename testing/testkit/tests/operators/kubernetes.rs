//! Checks the Kubernetes examples: their names match each other, Ferrite has their flags, and these flags make a
//! cluster whose probes succeed. The test runs without Kubernetes: processes stand for pods, and loopback addresses
//! for the pods' names.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use ferrite_testkit::{CertParams, Pki, Ports, Process, ferrite_program, run};
use saphyr_parser::{Event, Parser, StrInput};
use serde_json::{Map, Value};

/// The time limit for three members to form a cluster, on a busy machine.
pub const LIMIT: Duration = Duration::from_secs(60);

/// Parses all YAML documents of a text; every scalar becomes a string.
pub fn documents(text: &str) -> Vec<Value> {
    fn next<'a>(parser: &mut Parser<'a, StrInput<'a>>) -> Event<'a> {
        match parser.next_event() {
            Some(Ok((event, _))) => event,
            other => panic!("no YAML: {other:?}"),
        }
    }
    fn value<'a>(parser: &mut Parser<'a, StrInput<'a>>, event: Event<'a>) -> Value {
        match event {
            Event::Scalar(text, ..) => Value::String(text.into_owned()),
            Event::SequenceStart(..) => {
                let mut list = Vec::new();
                loop {
                    match next(parser) {
                        Event::SequenceEnd => return Value::Array(list),
                        event => list.push(value(parser, event)),
                    }
                }
            }
            Event::MappingStart(..) => {
                let mut map = Map::new();
                loop {
                    let key = match next(parser) {
                        Event::MappingEnd => return Value::Object(map),
                        Event::Scalar(text, ..) => text.into_owned(),
                        event => panic!("a key is {event:?}"),
                    };
                    let event = next(parser);
                    let value = value(parser, event);
                    let before = map.insert(key.clone(), value);
                    assert_eq!(before, None, "{key} stands twice");
                }
            }
            event => panic!("unexpected: {event:?}"),
        }
    }
    let mut parser = Parser::new_from_str(text);
    let mut found = Vec::new();
    loop {
        match next(&mut parser) {
            Event::StreamEnd => return found,
            Event::StreamStart | Event::DocumentStart(_) | Event::DocumentEnd => {}
            event => found.push(value(&mut parser, event)),
        }
    }
}

fn read(name: &str) -> Vec<Value> {
    let path = xtask::root().join("deploy/kubernetes").join(name);
    let text = std::fs::read_to_string(&path);
    documents(&text.unwrap_or_else(|why| panic!("{}: {why}", path.display())))
}

pub fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_else(|| panic!("no text: {value}"))
}

pub fn list(value: &Value) -> &[Value] {
    value
        .as_array()
        .unwrap_or_else(|| panic!("no list: {value}"))
}

/// The only object with this kind and name.
pub fn object<'a>(all: &'a [Value], kind: &str, name: &str) -> &'a Value {
    let found = all
        .iter()
        .find(|one| one["kind"] == kind && one["metadata"]["name"] == name);
    found.unwrap_or_else(|| panic!("no {kind} {name}"))
}

/// The port with this name in a list.
fn port(ports: &Value, name: &str, field: &str) -> u16 {
    let found = list(ports).iter().find(|port| port["name"] == name);
    let found = found.unwrap_or_else(|| panic!("no port {name}"));
    text(&found[field]).parse().expect("a port")
}

/// The name and value of each argument.
fn flags(container: &Value) -> Vec<(String, String)> {
    list(&container["args"])
        .iter()
        .map(|argument| {
            let words = text(argument)
                .strip_prefix("--")
                .and_then(|flag| flag.split_once('='));
            let (name, value) = words.unwrap_or_else(|| panic!("{argument}"));
            (name.to_owned(), value.to_owned())
        })
        .collect()
}

fn is_sound(name: &str, scheme: &str) {
    let all = read(name);
    let set = object(&all, "StatefulSet", "etcd");
    let spec = &set["spec"];
    let pod = &spec["template"]["spec"];
    let container = &list(&pod["containers"])[0];
    let image = concat!("ferrite-etcd:", env!("CARGO_PKG_VERSION"));
    assert_eq!(container["image"], image);
    let labels = &serde_json::json!({"app": spec["template"]["metadata"]["labels"]["app"]});
    assert_eq!(spec["replicas"], "3");
    assert_eq!(
        spec["podManagementPolicy"], "Parallel",
        "the first waits for the others"
    );
    assert_eq!(&spec["selector"]["matchLabels"], labels);
    // Pod names consist of the name of the stateful set and a number, in the domain of this service.
    let peers = object(&all, "Service", text(&spec["serviceName"]));
    assert_eq!(peers["spec"]["clusterIP"], "None");
    assert_eq!(peers["spec"]["publishNotReadyAddresses"], "true");
    let clients = object(&all, "Service", "etcd");
    assert_eq!(clients["spec"].get("clusterIP"), None);
    for service in [peers, clients] {
        assert_eq!(&service["spec"]["selector"], labels);
        assert_eq!(port(&service["spec"]["ports"], "clients", "port"), 2379);
    }
    assert_eq!(port(&peers["spec"]["ports"], "peers", "port"), 2380);
    let budget = object(&all, "PodDisruptionBudget", "etcd");
    assert_eq!(budget["spec"]["maxUnavailable"], "1");
    assert_eq!(&budget["spec"]["selector"]["matchLabels"], labels);

    // Every flag must be in the flag table, and its value must match the other objects.
    let page = include_str!("../../../../docs/reference/flags.md");
    let flags = flags(container);
    for (flag, _) in &flags {
        assert!(
            page.contains(&format!("| `--{flag}` |")),
            "--{flag} is no flag"
        );
    }
    let flag = |name: &str| {
        let mut found = flags.iter().filter(|(flag, _)| flag == name);
        let value = &found.next().unwrap_or_else(|| panic!("no --{name}")).1;
        assert_eq!(found.next(), None, "--{name} stands twice");
        value.as_str()
    };
    assert_eq!(flag("name"), "$(POD_NAME)");
    let own = |port: u16| format!("{scheme}://$(POD_NAME).etcd-peers.$(NAMESPACE).svc:{port}");
    assert_eq!(flag("advertise-client-urls"), own(2379));
    assert_eq!(flag("initial-advertise-peer-urls"), own(2380));
    let initial: Vec<String> = (0..3)
        .map(|n| format!("{scheme}://etcd-{n}.etcd-peers.$(NAMESPACE).svc:2380"))
        .collect();
    assert_eq!(flag("join"), initial.join(","));
    for (name, flag, at) in [
        ("clients", flag("listen-client-urls"), scheme),
        ("peers", flag("listen-peer-urls"), scheme),
        ("metrics", flag("listen-metrics-urls"), "http"),
    ] {
        let port = port(&container["ports"], name, "containerPort");
        assert_eq!(flag, format!("{at}://0.0.0.0:{port}"));
    }
    let variables: Vec<(&str, &Value)> = list(&container["env"])
        .iter()
        .map(|one| {
            (
                text(&one["name"]),
                &one["valueFrom"]["fieldRef"]["fieldPath"],
            )
        })
        .collect();
    assert!(variables.contains(&("POD_NAME", &Value::from("metadata.name"))));
    assert!(variables.contains(&("NAMESPACE", &Value::from("metadata.namespace"))));

    for (probe, path) in [
        ("livenessProbe", "/livez"),
        ("startupProbe", "/livez"),
        ("readinessProbe", "/readyz"),
    ] {
        let get = &container[probe]["httpGet"];
        assert_eq!(get["path"], path, "{probe}");
        // The only address that requires no client certificate.
        assert_eq!(get["port"], "metrics", "{probe}");
    }

    // No two members may run on the same node.
    let rules = &pod["affinity"]["podAntiAffinity"];
    let rule = &list(&rules["requiredDuringSchedulingIgnoredDuringExecution"])[0];
    assert_eq!(rule["topologyKey"], "kubernetes.io/hostname");
    let zones = &list(&pod["topologySpreadConstraints"])[0];
    for selector in [&rule["labelSelector"], &zones["labelSelector"]] {
        assert_eq!(&selector["matchLabels"], labels);
    }
    assert_eq!(pod["enableServiceLinks"], "false");

    // The process does not run as root, and its user can write to the volume.
    let user = text(&pod["securityContext"]["runAsUser"]);
    assert_eq!(pod["securityContext"]["runAsNonRoot"], "true");
    assert_eq!(pod["securityContext"]["fsGroup"], user);
    let own = &container["securityContext"];
    assert_eq!(own["allowPrivilegeEscalation"], "false");
    assert_eq!(own["readOnlyRootFilesystem"], "true");
    assert_eq!(list(&own["capabilities"]["drop"]), ["ALL"]);
    let claims: Vec<&Value> = list(&spec["volumeClaimTemplates"])
        .iter()
        .map(|claim| &claim["metadata"]["name"])
        .chain(
            pod["volumes"]
                .as_array()
                .into_iter()
                .flatten()
                .map(|volume| &volume["name"]),
        )
        .collect();
    let mounts = list(&container["volumeMounts"]);
    for mount in mounts {
        assert!(claims.contains(&&mount["name"]), "{mount}");
    }
    let under = |path: &str| {
        mounts
            .iter()
            .any(|mount| path.starts_with(text(&mount["mountPath"])))
    };
    assert!(under(flag("data-dir")));
    for (name, value) in flags.iter().filter(|(name, _)| name.ends_with("-file")) {
        assert!(under(value), "--{name}={value}");
    }
}

#[test]
fn manifest_names_flags_and_probes_are_consistent() {
    is_sound("etcd.yaml", "http");
    is_sound("etcd-tls.yaml", "https");
    is_sound("etcd-secret.yaml", "https");
}

/// The backup job must use the members' image and user, and a secret and volume from the examples.
#[test]
fn the_backup_manifests_match_the_members_manifests() {
    backup_matches("backup.yaml", "etcd-tls.yaml", "etcd-tls");
    backup_matches(
        "backup-secret.yaml",
        "etcd-secret.yaml",
        "etcd-cluster-secret",
    );
}

fn backup_matches(backup: &str, members: &str, secret_name: &str) {
    let all = read(backup);
    let pod =
        &object(&all, "CronJob", "etcd-backup")["spec"]["jobTemplate"]["spec"]["template"]["spec"];
    let members = read(members);
    let member = &object(&members, "StatefulSet", "etcd")["spec"]["template"]["spec"];
    let (backup_container, member_container) = (
        &list(&pod["containers"])[0],
        &list(&member["containers"])[0],
    );
    assert_eq!(backup_container["image"], member_container["image"]);
    assert_eq!(pod["securityContext"], member["securityContext"]);
    assert_eq!(
        backup_container["securityContext"],
        member_container["securityContext"]
    );
    let script = text(&backup_container["command"][2]);
    let (before, _) = script.split_once("snapshot save").expect("a snapshot");
    assert!(
        before.contains("--command-timeout"),
        "no limit for the wait for a member"
    );
    let [backups, pki] = list(&pod["volumes"]) else {
        panic!("{}", pod["volumes"]);
    };
    object(
        &all,
        "PersistentVolumeClaim",
        text(&backups["persistentVolumeClaim"]["claimName"]),
    );
    let secret = |volume: &Value| volume["projected"]["sources"][0]["secret"]["name"].clone();
    assert_eq!(
        [secret(pki), secret(&member["volumes"][0])],
        [secret_name; 2]
    );
    // The variables of etcdctl must point to files in the secret.
    for one in list(&backup_container["env"]) {
        let value = text(&one["value"]);
        if one["name"] == "ETCDCTL_ENDPOINTS" {
            assert_eq!(value, "https://etcd:2379");
        } else {
            assert!(list(&member_container["env"]).contains(one), "{one}");
        }
    }
    assert!(
        list(&backup_container["volumeMounts"])
            .contains(&list(&member_container["volumeMounts"])[1])
    );
}

/// With a read-only root and a backup in a bucket, the commands have no other directory for temporary files.
#[test]
fn the_continuous_backup_has_a_writable_directory_for_every_command() {
    let all = read("backup-run.yaml");
    let pod = &object(&all, "Deployment", "etcd-backup-run")["spec"]["template"]["spec"];
    let container = &list(&pod["containers"])[0];
    let mut variables = list(&container["env"]).iter();
    let dir = &variables
        .find(|one| one["name"] == "TMPDIR")
        .expect("TMPDIR")["value"];
    let mut mounts = list(&container["volumeMounts"]).iter();
    let mount = mounts.find(|mount| mount["mountPath"] == *dir);
    assert_eq!(mount.expect("a volume")["readOnly"], Value::Null);
}

/// The address of a pod; each pod has its own, as in Kubernetes.
pub fn host(pod: usize) -> Ipv4Addr {
    Ipv4Addr::new(127, 0, 0, u8::try_from(pod + 1).expect("few pods"))
}

/// The status of a plain HTTP request; `None` without an answer.
pub fn get(pod: usize, port: u16, path: &str) -> Option<String> {
    let mut stream = TcpStream::connect((host(pod), port)).ok()?;
    stream
        .set_read_timeout(Some(Duration::from_secs(10)))
        .ok()?;
    let request = format!("GET {path} HTTP/1.0\r\nHost: {}:{port}\r\n\r\n", host(pod));
    stream.write_all(request.as_bytes()).ok()?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).ok()?;
    answer.split(' ').nth(1).map(str::to_owned)
}

pub fn wait(what: &str, mut there: impl FnMut() -> bool) {
    let start = Instant::now();
    while !there() {
        assert!(start.elapsed() < LIMIT, "not within {LIMIT:?}: {what}");
        std::thread::sleep(Duration::from_millis(50));
    }
}

/// Three ports that are free at the address of each pod.
fn ports_of_all_pods(held: &mut Ports) -> [u16; 3] {
    [(); 3].map(|()| {
        let mut free = || {
            let port = held.take();
            let everywhere = (1..3).all(|pod| TcpListener::bind((host(pod), port)).is_ok());
            everywhere.then_some(port)
        };
        let port = std::iter::from_fn(|| Some(free())).flatten().next();
        port.expect("a free port")
    })
}

/// Runs the commands of the example's stateful set and calls its probes.
fn makes_a_cluster(name: &str, scheme: &str) {
    let dir = tempfile::tempdir().expect("a folder");
    let pki = Pki::new(dir.path(), "ca");
    let hosts: Vec<String> = (0..3).map(|pod| host(pod).to_string()).collect();
    let hosts: Vec<&str> = hosts.iter().map(String::as_str).collect();
    let files = [pki.issue("member", &CertParams::hosts(&hosts).named("etcd-member"))];
    let root = pki.issue("root", &CertParams::common_name("root"));
    let secret = dir.path().join("secret").display().to_string();
    let made = run(&ferrite_program("etcdctl"), &["cluster", "secret"], LIMIT);
    std::fs::write(&secret, made.stdout).expect("a file");
    let mut held = Ports::default();
    let ports = ports_of_all_pods(&mut held);
    let all = read(name);
    let container =
        &object(&all, "StatefulSet", "etcd")["spec"]["template"]["spec"]["containers"][0];
    let here = |text: &str, pod: usize| {
        let mut text = text
            .replace("$(POD_NAME)", &format!("etcd-{pod}"))
            .replace("$(NAMESPACE)", "default")
            .replace("0.0.0.0", &host(pod).to_string())
            .replace(
                "/var/lib/etcd/",
                &format!("{}/{pod}/", dir.path().display()),
            )
            .replace("/etc/etcd/pki/secret", &secret)
            .replace("/etc/etcd/pki/ca.crt", &pki.ca())
            .replace("/etc/etcd/pki/member.crt", &files[0].cert)
            .replace("/etc/etcd/pki/member.key", &files[0].key);
        for other in 0..3 {
            let long = format!("etcd-{other}.etcd-peers.default.svc");
            text = text.replace(&long, &host(other).to_string());
        }
        crate::with_ports(&text, ports)
    };
    assert_eq!(list(&container["command"]), ["etcd"]);
    let start = |pod: usize| {
        std::fs::create_dir_all(dir.path().join(pod.to_string())).expect("a folder");
        let log = std::fs::File::create(dir.path().join(format!("{pod}.log"))).expect("a file");
        let mut command = Command::new(ferrite_program("etcd"));
        for argument in list(&container["args"]) {
            command.arg(here(text(argument), pod));
        }
        let child = command
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(log)
            .spawn();
        Process(child.expect("it starts"))
    };

    let [clients, _, metrics] = ports;
    let _first = start(0);
    // The first member must count as alive while it waits for the others.
    wait("the first is alive", || {
        get(0, metrics, "/livez").as_deref() == Some("200")
    });
    assert_eq!(get(0, metrics, "/readyz").as_deref(), Some("503"));
    let (_second, third) = (start(1), start(2));
    let etcdctl = |words: &[&str], pod: usize| {
        let endpoint = format!("--endpoints={scheme}://{}:{clients}", host(pod));
        let cacert = format!("--cacert={}", pki.ca());
        let (cert, key) = (
            format!("--cert={}", root.cert),
            format!("--key={}", root.key),
        );
        let mut all = vec![endpoint.as_str(), "--command-timeout=30s"];
        if name == "etcd-secret.yaml" {
            all.extend(["--cluster-secret-file", secret.as_str()]);
        } else if scheme == "https" {
            all.extend([cacert.as_str(), cert.as_str(), key.as_str()]);
        }
        all.extend(words);
        let outcome = run(Path::new(&ferrite_program("etcdctl")), &all, LIMIT);
        assert_eq!(outcome.code(), Some(0), "{}", outcome.text());
        outcome.stdout
    };
    // The order of the controller.
    etcdctl(&["cluster", "init"], 0);
    for pod in 0..3 {
        wait("a member is ready", || {
            get(pod, metrics, "/readyz").as_deref() == Some("200")
        });
        assert_eq!(get(pod, metrics, "/livez").as_deref(), Some("200"));
    }
    assert_eq!(etcdctl(&["put", "k", "v"], 0), "OK\n");
    assert_eq!(etcdctl(&["get", "k", "--print-value-only"], 2), "v\n");
    assert_eq!(etcdctl(&["member", "list"], 1).lines().count(), 3);

    // A pod that has lost its volume needs no operator.
    drop(third);
    std::fs::remove_dir_all(dir.path().join("2")).expect("the volume is deleted");
    let _third = start(2);
    wait("the new member is ready", || {
        get(2, metrics, "/readyz").as_deref() == Some("200")
    });
    assert_eq!(etcdctl(&["get", "k", "--print-value-only"], 2), "v\n");
}

#[test]
fn the_example_makes_a_cluster() {
    makes_a_cluster("etcd.yaml", "http");
}

#[test]
fn the_example_with_tls_makes_a_cluster() {
    makes_a_cluster("etcd-tls.yaml", "https");
}

#[test]
fn the_example_with_a_secret_makes_a_cluster() {
    makes_a_cluster("etcd-secret.yaml", "https");
}
