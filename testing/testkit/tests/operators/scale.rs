//! The commands at the top of `docker-compose.scale.yml`.

use std::process::Command;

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
async fn one_compose_service_grows_and_shrinks() {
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
    project.sh(1, "etcdctl endpoint health --cluster");
}
