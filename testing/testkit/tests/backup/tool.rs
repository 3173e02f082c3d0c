//! Runs `etcdutl backup`, and writes to clusters.

use std::path::{Path, PathBuf};

use ferrite_testkit::{
    Client, Cluster, Outcome, Random, TestProcess, WAIT_TIMEOUT, eventually, ferrite_program,
    requests, run,
};
use serde_json::Value;

/// A `backup run`, and where it writes.
pub struct Backup {
    pub place: String,
    pub endpoints: String,
    scratch: PathBuf,
    variables: Vec<(String, String)>,
    more: Vec<String>,
    runs: std::cell::Cell<u32>,
}

impl Backup {
    /// A backup in a new folder, with an interval that suits a test.
    pub fn of(cluster: &Cluster) -> Self {
        let scratch = cluster.scratch().to_owned();
        let place = scratch.join("backup").display().to_string();
        Self {
            place,
            endpoints: cluster.endpoints().join(","),
            scratch,
            variables: Vec::new(),
            more: Vec::new(),
            runs: std::cell::Cell::new(0),
        }
    }

    /// The backup with more arguments for `run`.
    pub fn with(mut self, arguments: &[&str]) -> Self {
        self.more
            .extend(arguments.iter().map(|one| (*one).to_owned()));
        self
    }

    /// The backup in a bucket, with the variables of its credentials.
    pub fn at(mut self, place: &str, variables: Vec<(String, String)>) -> Self {
        place.clone_into(&mut self.place);
        self.variables = variables;
        self
    }

    /// The folder of the backup.
    pub fn folder(&self) -> &Path {
        Path::new(&self.place)
    }

    /// A path for a test's own files.
    pub fn scratch(&self, name: &str) -> String {
        self.scratch.join(name).display().to_string()
    }

    /// Starts `backup run` and waits until it logs `ready`.
    pub async fn start_until(&self, ready: &str) -> TestProcess {
        let number = self.runs.replace(self.runs.get() + 1);
        let name = self.place.rsplit('/').next().unwrap_or_default();
        let log = self.scratch.join(format!("{name}-{number}.log"));
        let mut arguments = vec!["backup", "run", &self.place, "--every=100ms"];
        arguments.extend(["--endpoints", &self.endpoints]);
        arguments.extend(self.more.iter().map(String::as_str));
        let variables: Vec<(&str, &str)> = self
            .variables
            .iter()
            .map(|(name, value)| (name.as_str(), value.as_str()))
            .collect();
        TestProcess::start(
            &ferrite_program("etcdutl"),
            &arguments,
            &variables,
            &log,
            ready,
        )
        .await
    }

    /// Starts `backup run` and waits for its first full snapshot.
    pub async fn start(&self) -> TestProcess {
        self.start_until("saved a full snapshot").await
    }

    /// Runs a subcommand on this backup.
    pub fn outcome(&self, command: &str, arguments: &[&str]) -> Outcome {
        // `env` sets the variables: other tests run in this process.
        let variables = self.variables.iter();
        let mut all: Vec<String> = variables
            .map(|(name, value)| format!("{name}={value}"))
            .collect();
        all.push(ferrite_program("etcdutl").display().to_string());
        all.extend(["backup", command, &self.place].map(str::to_owned));
        all.extend(arguments.iter().map(|one| (*one).to_owned()));
        run(Path::new("/usr/bin/env"), &all, WAIT_TIMEOUT)
    }

    /// Runs a subcommand that succeeds. Returns its standard output.
    #[track_caller]
    pub fn ok(&self, command: &str, arguments: &[&str]) -> String {
        let outcome = self.outcome(command, arguments);
        assert_eq!(
            outcome.code(),
            Some(0),
            "{command} {arguments:?}: {outcome:?}"
        );
        outcome.stdout
    }

    /// What can be restored.
    pub fn list(&self) -> Vec<Value> {
        let all: Value = serde_json::from_str(&self.ok("list", &["-w", "json"])).expect("JSON");
        all["restorable"].as_array().expect("a list").clone()
    }

    /// Waits until a revision is saved.
    pub async fn saved(&self, revision: i64) {
        eventually("the revision is saved", WAIT_TIMEOUT, async || {
            let last = self.list().last()?["lastRevision"].as_i64()?;
            (last >= revision).then_some(())
        })
        .await;
    }

    /// The stored files whose names contain `part`, in ascending order.
    pub fn files(&self, part: &str) -> Vec<PathBuf> {
        let entries = |dir: &Path| {
            let found = std::fs::read_dir(dir).expect("a folder");
            found
                .map(|entry| entry.expect("an entry").path())
                .collect::<Vec<_>>()
        };
        let series = entries(self.folder())
            .into_iter()
            .filter(|path| path.is_dir());
        let mut files: Vec<PathBuf> = series
            .flat_map(|dir| entries(&dir))
            .filter(|path| path.to_string_lossy().contains(part))
            .collect();
        files.sort();
        files
    }
}

/// Puts 9 MiB that cannot be compressed, so that a snapshot is uploaded in two parts.
pub async fn fill_two_parts(client: &Client) {
    let mut random = Random::of(1);
    for n in 0..9 {
        let words = (0..1 << 17).flat_map(|_| random.number().to_le_bytes());
        let request = requests::put(n.to_string(), words.collect::<Vec<u8>>());
        client.kv().put(request).await.expect("a put");
    }
}

/// Deletes all keys with a prefix. Returns the revision.
pub async fn delete(client: &Client, prefix: &str) -> i64 {
    let mut end = prefix.as_bytes().to_vec();
    *end.last_mut().expect("a prefix") += 1;
    let request = requests::delete_range(prefix, end);
    let response = client.kv().delete_range(request).await.expect("a deletion");
    response.into_inner().header.expect("a header").revision
}

/// One member, which serves.
pub async fn one_member() -> (Cluster, Client) {
    let cluster = Cluster::builder().members(1).start().await;
    let client = cluster.client(0);
    (cluster, client)
}
