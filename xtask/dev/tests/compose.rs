//! Checks that `docker-compose.yml` works with Compose versions 1 and 2 and matches the README, because only one
//! version may be installed where the walkthrough runs.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use ferrite_dev::spec::{self, CLUSTER_TOKEN, member_id};

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

fn read(name: &str) -> String {
    let path = root().join(name);
    std::fs::read_to_string(&path).unwrap_or_else(|why| panic!("{}: {why}", path.display()))
}

/// The value of a key: the text on the same line, or the lines below it without their indentation.
#[derive(Debug, Default)]
struct Entry {
    beside: String,
    under: Vec<String>,
}

/// Parses a block mapping. The file uses no other YAML syntax.
fn mapping<'a>(lines: impl IntoIterator<Item = &'a str>) -> BTreeMap<String, Entry> {
    let mut map: BTreeMap<String, Entry> = BTreeMap::new();
    let mut last = String::new();
    for line in lines {
        if line.trim().is_empty() || line.trim_start().starts_with('#') {
            continue;
        }
        if let Some(inner) = line.strip_prefix("  ") {
            let entry = map
                .get_mut(&last)
                .expect("an indented line stands under a key");
            entry.under.push(inner.to_owned());
            continue;
        }
        let (key, beside) = line.split_once(':').expect("key: value");
        last = key.to_owned();
        let entry = Entry {
            beside: beside.trim().to_owned(),
            under: Vec::new(),
        };
        assert!(
            map.insert(last.clone(), entry).is_none(),
            "{key} stands twice"
        );
    }
    map
}

impl Entry {
    fn mapping(&self) -> BTreeMap<String, Entry> {
        mapping(self.under.iter().map(String::as_str))
    }

    fn list(&self) -> Vec<&str> {
        self.under
            .iter()
            .map(|line| line.strip_prefix("- ").expect("a list item"))
            .collect()
    }
}

fn keys(map: &BTreeMap<String, Entry>) -> Vec<&str> {
    map.keys().map(String::as_str).collect()
}

#[test]
fn the_compose_file_uses_keys_of_both_compose_versions() {
    let text = read("docker-compose.yml");
    assert!(!text.contains('\t'), "YAML has no tabs");
    let file = mapping(text.lines());
    // Version 1 rejects a top-level `name`, and version 2 warns about `version`. Both ignore `x-…`.
    assert_eq!(keys(&file), ["services", "volumes", "x-etcd"]);
    assert_eq!(file["x-etcd"].beside, "&etcd");
    let common = file["x-etcd"].mapping();
    assert_eq!(keys(&common), ["image", "restart", "user"]);
    assert_eq!(
        common["image"].beside,
        "${FERRITE_IMAGE:-ferrite-etcd:latest}"
    );
    assert_eq!(common["restart"].beside, "\"no\"", "a bare no is a boolean");

    let names = ["etcd-00", "etcd-01", "etcd-02"];
    let services = file["services"].mapping();
    assert_eq!(
        keys(&services),
        [
            &["backup", "console"],
            &names[..],
            &["port-00", "port-01", "port-02"]
        ]
        .concat()
    );
    // The ports are those of the playground, and only this machine reaches them.
    for (name, port) in names.iter().zip([2379, 22379, 32379]) {
        let service = services[&name.replace("etcd", "port")].mapping();
        assert_eq!(service["profiles"].list(), ["ports"]);
        assert_eq!(service["ports"].list(), [format!("127.0.0.1:{port}:2379")]);
        assert!(
            service["command"]
                .beside
                .ends_with(&format!("--endpoints={name}:2379"))
        );
    }
    // The console has a profile, so that the README's commands only start the members.
    let console = services["console"].mapping();
    assert_eq!(console["profiles"].list(), ["console"]);
    assert_eq!(console["ports"].list(), ["127.0.0.1:2388:2388"]);
    assert!(console["command"].list().contains(&"--listen=0.0.0.0:2388"));
    let volumes = [&["backup"], &names[..]].concat();
    assert_eq!(keys(&file["volumes"].mapping()), volumes);
    for name in names {
        let mut service = services[name].mapping();
        service.remove("build");
        // There is no `ports`, because in the README the ports are exposed but not published.
        assert_eq!(
            keys(&service),
            ["<<", "command", "container_name", "volumes"]
        );
        assert_eq!(service["<<"].beside, "*etcd");
        assert_eq!(service["container_name"].beside, format!("etcd-{name}-1"));
        assert_eq!(service["volumes"].list(), [format!("{name}:/var/lib/etcd")]);
    }
}

#[test]
fn only_the_first_service_builds_the_image() {
    let file = mapping(read("docker-compose.yml").lines());
    assert_eq!(file["services"].under[0], "etcd-00:");
    for (name, service) in file["services"].mapping() {
        let build = service.mapping().remove("build");
        assert_eq!(build.is_some(), name == "etcd-00", "{name}");
        if let Some(build) = build {
            assert_eq!(keys(&build.mapping()), ["args", "context"]);
        }
    }
}

#[test]
fn compose_members_match_the_walkthrough() {
    let text = read("docker-compose.yml");
    let file = mapping(text.lines());
    let services = file["services"].mapping();
    let specs = spec::compose();
    let cluster: Vec<String> = specs
        .iter()
        .map(|spec| format!("{}={}", spec.name, spec.peer_url))
        .collect();
    for (spec, id) in specs.iter().zip([
        0xf9bb_7dc3_2e44_29fd,
        0xdc68_56a2_9b28_5c1c,
        0x9772_fa93_5aee_2fcb,
    ]) {
        let service = services[&spec.name].mapping();
        let command = service["command"].list();
        let flag = |name: &str| {
            let start = format!("--{name}=");
            let mut values = command
                .iter()
                .filter_map(|word| word.strip_prefix(start.as_str()));
            let value = values
                .next()
                .unwrap_or_else(|| panic!("{} has no --{name}", spec.name));
            assert_eq!(values.next(), None, "--{name} stands twice");
            value
        };
        // `docker ps` shows the beginning of the command.
        assert_eq!(
            command[..2],
            ["etcd".to_owned(), format!("--name={}", spec.name)]
        );
        assert_eq!(flag("initial-advertise-peer-urls"), spec.peer_url);
        assert_eq!(flag("advertise-client-urls"), spec.client_url);
        assert_eq!(flag("listen-peer-urls"), "http://0.0.0.0:2380");
        assert_eq!(flag("listen-client-urls"), "http://0.0.0.0:2379");
        assert_eq!(flag("initial-cluster"), cluster.join(","));
        assert_eq!(flag("initial-cluster-token"), CLUSTER_TOKEN);
        assert_eq!(flag("initial-cluster-state"), "new");
        assert!(
            flag("data-dir").starts_with("/var/lib/etcd/"),
            "inside the volume"
        );
        let urls = [flag("initial-advertise-peer-urls")];
        assert_eq!(member_id(&urls, flag("initial-cluster-token")), id);
    }
}

#[test]
fn the_compose_project_name_is_fixed() {
    assert!(
        read(".env")
            .lines()
            .any(|line| line == "COMPOSE_PROJECT_NAME=etcd")
    );
}

#[test]
fn the_dockerfile_works_with_the_legacy_builder() {
    let text = read("Dockerfile");
    for (newer, why) in [
        ("# syntax", "a BuildKit front end"),
        ("--mount", "BuildKit's RUN --mount"),
        ("<<", "a here-document"),
        ("--chmod", "COPY --chmod"),
        ("--link", "COPY --link"),
    ] {
        assert!(
            !text.contains(newer),
            "{why} is refused by the older builder"
        );
    }
    for line in [
        "ENV ETCDCTL_API=2",
        "EXPOSE 2379 2380",
        "COPY --from=build /out/ /usr/local/bin/",
        "FROM ${BASE}",
        "USER 0:0",
        concat!("ARG VERSION=", env!("CARGO_PKG_VERSION")),
    ] {
        assert!(text.lines().any(|at| at == line), "no line {line:?}");
    }
}
