//! Renders the Kubernetes manifests from the chart, and validates them against the published schemas of Kubernetes, as
//! kubeconform does. Unknown fields are errors.

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::error::{Error, Result};
use crate::run::{output, run_visible, say};
use crate::{in_ci, root, setup, target_dir, tools};

/// The Helm chart.
pub const CHART: &str = "deploy/helm/ferrite";
/// The plain manifests, with the templates that each shows. `deploy/helm/plain` has their values and first comments.
const PLAIN: [(&str, &[&str]); 7] = [
    ("etcd.yaml", MEMBERS),
    ("etcd-secret.yaml", MEMBERS_AND_SECRET),
    ("etcd-tls.yaml", MEMBERS),
    ("backup.yaml", &["snapshots"]),
    ("backup-secret.yaml", &["snapshots"]),
    ("backup-run.yaml", &["backup"]),
    ("backup-run-secret.yaml", &["backup"]),
];
const MEMBERS: &[&str] = &["policies", "access", "services", "members", "controller"];
const MEMBERS_AND_SECRET: &[&str] = &[
    "policies",
    "access",
    "cluster-secret",
    "services",
    "members",
    "controller",
];
/// The beginnings of the lines that are untrue without Helm.
const OF_HELM: [&str; 3] = [
    "# Source:",
    "app.kubernetes.io/managed-by:",
    "helm.sh/chart:",
];
/// Directories with manifests.
const DIRS: [&str; 2] = [
    "deploy/kubernetes",
    "testing/testkit/tests/operators/kubeadm",
];
/// The oldest and the newest version of Kubernetes for which the manifests must be valid.
const VERSIONS: [&str; 2] = ["1.25", "1.37"];

/// Writes the plain manifests.
///
/// # Errors
/// Helm is missing or fails, or a file cannot be written.
pub fn write() -> Result<()> {
    for (file, text) in render(&tools::HELM.provide()?)? {
        std::fs::write(&file, text).map_err(Error::io(file.display()))?;
    }
    Ok(())
}

/// Returns the path and text of each plain manifest.
fn render(helm: &Path) -> Result<Vec<(PathBuf, String)>> {
    let mut rendered = Vec::new();
    for (name, templates) in PLAIN {
        let values = root().join("deploy/helm/plain").join(name);
        let mut command = Command::new(helm);
        command
            .args(["template", "etcd", CHART, "--values"])
            .arg(&values);
        command.args(
            templates
                .iter()
                .map(|name| format!("--show-only=templates/{name}.yaml")),
        );
        let objects = output(command.current_dir(root()))?;
        let values = std::fs::read_to_string(&values).map_err(Error::io(values.display()))?;
        let comment = values.lines().take_while(|line| line.starts_with('#'));
        let origin = [
            "#",
            "# Written by `cargo xtask manifests` from the chart in deploy/helm.",
        ];
        let objects = objects.lines().skip(1).filter(|line| {
            !line.is_empty() && !OF_HELM.iter().any(|it| line.trim_start().starts_with(it))
        });
        let lines: Vec<&str> = comment.chain(origin).chain(objects).collect();
        rendered.push((root().join(DIRS[0]).join(name), lines.join("\n") + "\n"));
    }
    Ok(rendered)
}

/// Lints the chart, and compares the plain manifests with it.
fn check_chart(helm: &Path) -> Result<()> {
    run_visible(
        Command::new(helm)
            .args(["lint", "--strict", "--quiet", CHART])
            .current_dir(root()),
    )?;
    for (file, text) in render(helm)? {
        if !std::fs::read_to_string(&file).is_ok_and(|stored| stored == text) {
            return Err(Error::msg(format!(
                "{} differs from the chart: run `cargo xtask manifests`",
                file.display()
            )));
        }
    }
    Ok(())
}

/// Validates the chart and all manifests.
///
/// # Errors
/// A manifest is invalid, or the schemas cannot be installed.
pub fn validate() -> Result<()> {
    if let Some(helm) = tools::HELM.for_check()? {
        check_chart(&helm)?;
    }
    let modules = target_dir().join("kubernetes-validate");
    let python = |words: &[&str]| {
        let mut command = Command::new("python3");
        command.args(words).env("PYTHONPATH", &modules);
        command
    };
    let installed = python(&["-c", "import kubernetes_validate"]).output();
    if !installed.is_ok_and(|output| output.status.success()) {
        say("installing the schemas of Kubernetes into the build folder");
        let list = root().join("xtask/kubernetes.txt");
        match setup::python().and_then(|()| setup::wheel(&list, &modules)) {
            Err(why) if !in_ci() => {
                say(&format!("the manifests are not validated: {why}"));
                return Ok(());
            }
            other => other?,
        }
    }
    let mut command = python(&["-m", "kubernetes_validate", "--strict", "--quiet"]);
    for version in VERSIONS {
        command.args(["--kubernetes-version", version]);
    }
    for dir in DIRS {
        command.args(manifests(&root().join(dir))?);
    }
    run_visible(&mut command)
}

fn manifests(dir: &Path) -> Result<Vec<PathBuf>> {
    let entries = std::fs::read_dir(dir).map_err(Error::io(dir.display()))?;
    let mut found: Vec<PathBuf> = entries
        .flatten()
        .map(|entry| entry.path())
        .filter(|path| path.extension().is_some_and(|end| end == "yaml"))
        .collect();
    found.sort();
    match found.is_empty() {
        true => Err(Error::msg(format!("{}: no manifest", dir.display()))),
        false => Ok(found),
    }
}
