//! `etcdutl recover` beside a running process, as an operator runs it.

use std::path::PathBuf;

use ferrite_testkit::ferrite_program;
use serde_json::Value;

use crate::cluster::{Cluster, PATIENCE};
use crate::history::{Anomaly, Class};
use crate::namespace::{Namespace, enter};

/// What a process logs when it has read its data directory, and is at an unlisted address.
pub const UNLISTED: &str = "this member runs at other peer URLs than its cluster lists";
/// The refusal if a further process answers after the command has shown them.
const CHANGED: &str = "other processes answer than those that were shown";

/// A data directory, and the option of `nsenter` that makes it visible.
pub struct DataDir(PathBuf, Option<String>);

impl DataDir {
    pub fn at(path: PathBuf, mounts: Option<&Namespace>) -> Self {
        Self(path, mounts.map(|it| it.option.clone()))
    }

    /// Runs the command. Returns its report, or what it has said about its failure.
    fn run(&self, flag: Option<&str>) -> Result<Value, String> {
        let limit = format!("{}s", PATIENCE.as_secs());
        let mut command = enter(&[]);
        command.args(&self.1).args(["timeout", "--verbose", &limit]);
        command.arg(ferrite_program("etcdutl")).arg("recover");
        command.args(["--write-out=json", "--timeout", &limit, "--data-dir"]);
        let ended = command.arg(&self.0).args(flag).output();
        let ended = ended.expect("the program exists");
        match ended.status.success() {
            true => Ok(serde_json::from_slice(&ended.stdout).expect("JSON")),
            false => Err(String::from_utf8_lossy(&ended.stderr).into_owned()),
        }
    }
}

/// Waits until the process on this directory finds the logs of all voters, and makes a new cluster. It accepts no loss.
pub fn recover(cluster: &mut Cluster, directory: &DataDir) -> Result<(), Anomaly> {
    cluster.wait_for("a dry run shows all voters", |cluster| {
        let report = directory.run(Some("--dry-run")).ok()?;
        let shown = report["processes"].as_array()?;
        let has_log =
            |id: String| (shown.iter()).any(|it| it["id"] == id && it["lastIndex"].is_u64());
        let mut ids = cluster.voters.iter().map(|it| format!("{:x}", it.id));
        ids.all(has_log).then_some(())
    })?;
    let outcome = cluster.wait_for("the same processes answer twice", |_| {
        Some(directory.run(None)).filter(|it| !it.as_ref().is_err_and(|it| it.contains(CHANGED)))
    })?;
    let report = outcome.map_err(|it| Class::Unavailable.with(format!("etcdutl recover: {it}")))?;
    cluster.note(&format!("  {report}"));
    Ok(())
}
