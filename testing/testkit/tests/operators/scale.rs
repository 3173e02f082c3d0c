//! The commands at the top of `docker-compose.scale.yml`.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::process::{Command, Stdio};

use ferrite_testkit::{WAIT_TIMEOUT, eventually};

use crate::container::{base_image, output};
use crate::programs;

/// A Compose project, removed when this is dropped.
struct Project {
    program: &'static [&'static str],
    /// Mounts the programs into the base image, which saves building an image.
    overrides: tempfile::NamedTempFile,
}

impl Project {
    fn new() -> Self {
        let plugin = Command::new("docker").args(["compose", "version"]).output();
        let program: &[&str] = match plugin {
            Ok(ended) if ended.status.success() => &["docker", "compose"],
            _ => &["docker-compose"],
        };
        let service = serde_json::json!({
            "image": base_image(),
            "user": "0:0",
            "volumes": [format!("{}:/usr/local/bin:ro", programs().display())],
        });
        let text = serde_json::json!({"services": {"etcd": service}}).to_string();
        let overrides = tempfile::NamedTempFile::new().expect("a file");
        std::fs::write(&overrides, text).expect("it is written");
        Self { program, overrides }
    }

    fn compose(&self, line: &str) -> Command {
        let mut command = Command::new(self.program[0]);
        command
            .current_dir(xtask::root())
            .args(&self.program[1..])
            .args(["-p", &format!("ferrite-scale-{}", std::process::id())])
            .args(["-f", "docker-compose.scale.yml", "-f"])
            .arg(self.overrides.path())
            .args(line.split(' '));
        command
    }

    fn scale(&self, count: usize) {
        output(&mut self.compose(&format!(
            "up -d --no-build --no-recreate --scale etcd={count}"
        )));
    }

    fn sh(&self, index: usize, script: &str) -> String {
        output(
            self.compose(&format!("exec -T --index={index} etcd sh -ec"))
                .arg(script),
        )
    }

    /// The ID of each container, by its address.
    fn containers(&self) -> BTreeMap<Ipv4Addr, String> {
        let format = "--format={{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}";
        let located = |id: &str| {
            let address = output(Command::new("docker").args(["inspect", format, id]));
            (address.trim().parse().expect("an address"), id.to_owned())
        };
        let ids = output(&mut self.compose("ps -q"));
        ids.lines().map(located).collect()
    }

    /// Repeats a script in the first container until it succeeds, and returns what it has printed.
    async fn until(&self, script: &str) -> String {
        eventually(script, 3 * WAIT_TIMEOUT, async || {
            let mut command = self.compose("exec -T --index=1 etcd sh -ec");
            let ended = command.arg(script).stdin(Stdio::null()).output().ok()?;
            (ended.status.success()).then(|| String::from_utf8_lossy(&ended.stdout).into_owned())
        })
        .await
    }

    fn voters(&self) -> usize {
        self.sh(1, "etcdctl member list")
            .matches(", false\n")
            .count()
    }
}

impl Drop for Project {
    fn drop(&mut self) {
        let _ = self.compose("down -v -t 0").output();
    }
}

#[tokio::test]
#[ignore = "needs docker"]
async fn one_compose_service_grows_shrinks_and_restarts_at_other_addresses() {
    let project = Project::new();
    project.scale(3);
    project.sh(1, "etcdctl cluster init; etcdctl put key kept");
    project.scale(5);
    project.sh(1, "etcdctl cluster resize 5");
    eventually("five voters", 2 * WAIT_TIMEOUT, async || {
        (project.voters() == 5).then_some(())
    })
    .await;
    assert_eq!(project.sh(5, "etcdctl get key"), "key\nkept\n");
    project.sh(1, "etcdctl cluster resize 3");
    for index in [5, 4] {
        project.sh(index, "etcdctl member leave $(hostname)");
    }
    project.scale(3);
    assert_eq!(project.voters(), 3);
    let healthy = "etcdctl endpoint health --cluster >&2; etcdctl member list; etcdctl get key";
    let (before, mut containers) = (project.until(healthy).await, project.containers());

    // Docker gives out the lowest free address, so the last container gets that of the first one.
    output(&mut project.compose("stop"));
    let (_, last) = containers.pop_last().expect("three containers");
    output(Command::new("docker").args(["start", &last]));
    output(&mut project.compose("start"));
    let (first_address, _) = containers.pop_first().expect("three containers");
    assert_eq!(project.containers()[&first_address], last);
    assert_eq!(project.until(healthy).await, before);

    output(&mut project.compose("up -d --no-build --force-recreate --scale etcd=3"));
    let recover = "etcdutl recover --data-dir=/var/lib/etcd/data";
    project
        .until(&format!("{recover} --dry-run | grep -c http:// | grep 3"))
        .await;
    project.sh(1, &format!("{recover} --timeout=60s"));
    assert_eq!(project.until("etcdctl get key").await, "key\nkept\n");
}
