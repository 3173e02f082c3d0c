//! The tree of commands: one table for parsing, abbreviations, suggestions, help, examples, completion and dispatch.

use ferrite_cli::command::{Action, Command};
use ferrite_cli::flags::{Flag, Kind, flag, switch, text};
use ferrite_cli::program::{Invocation, Program};

use crate::backup::{self, BackupCommand};
use crate::error::Failure;
use crate::flags::{
    DATA_DIR, INITIAL_ADVERTISE_PEER_URLS, INITIAL_CLUSTER, INITIAL_CLUSTER_TOKEN, NAME, WAL_DIR,
};
use crate::kubernetes::{self, KubernetesCommand};
use crate::takeover::{self, TakeoverCommand};
use crate::{completion, help, offline};

/// Runs a command.
pub type Run = fn(&Invocation) -> Result<(), Failure>;

/// All commands.
pub static ETCDUTL: Program<Run> = Program {
    name: "etcdutl",
    flags: &GLOBAL,
    commands: COMMANDS,
    moved: &[],
    suggests_subcommands: false,
    help: help::page,
    complete: completion::complete,
};

/// Flags that every command takes.
static GLOBAL: [Flag; 2] = [
    flag(
        "timeout",
        Kind::Duration,
        "10s",
        "maximum time to wait for the lock of the database file, or for the reply of a running member; 0 waits forever",
    ),
    flag(
        "write-out",
        Kind::Text,
        "simple",
        "output form (fields, json, protobuf, simple, table)",
    )
    .short('w'),
];

const FORMAT_HELP: &str = "how bytes are shown (auto, ascii-encoded, hex, bytes, redacted)";

/// Fixes the type of `run`, so that functions and closures convert to it.
const fn command(name: &'static str, run: Run, help: &'static str) -> Command<Run> {
    Command::new(name, run, help)
}

static COMMANDS: &[Command<Run>] = &[
    Command::group(
        "backup",
        BACKUP,
        "Saves every change of a cluster to a folder or bucket, and goes back to any moment (only in Ferrite)",
    ),
    Command::group(
        "bbolt",
        BBOLT,
        "Inspects a database file, like bbolt's own tool",
    ),
    Command::with_action(
        "completion",
        "Prints a completion script for a shell",
        Action::Completion,
    )
    .operands("[bash|zsh|fish|powershell]")
    .examples(&[
        ("For this bash", "source <(etcdutl completion bash)"),
        (
            "For every zsh",
            "etcdutl completion zsh > \"${fpath[1]}/_etcdutl\"",
        ),
    ]),
    command(
        "defrag",
        offline::defrag,
        "Defragments a database file, which returns its free space to the disk",
    )
    .usage("--data-dir {dir}")
    .flags(&[text(
        "data-dir",
        "required: the data directory; no server may be using it",
    )])
    .required(&["data-dir"])
    .refusal("defrag accepts no arguments; name one directory with --data-dir")
    .examples(&[(
        "While its member does not run",
        "etcdutl defrag --data-dir /var/lib/etcd",
    )]),
    command(
        "du",
        offline::du,
        "Lists what fills a snapshot or a stopped member, by prefix",
    )
    .operands("<file or data directory> [prefix]")
    .extension()
    .flags(&ferrite_cli::usage::FLAGS)
    .examples(&[
        ("What fills a snapshot", "etcdutl du snapshot.db --depth 2"),
        (
            "The largest keys under a prefix, while the member does not run",
            "etcdutl du /var/lib/etcd /registry/ --largest 10",
        ),
    ]),
    command(
        "hashkv",
        offline::hash_kv,
        "Prints the hash of the key space in a database file",
    )
    .operands("<filename>")
    .flags(&[flag(
        "rev",
        Kind::Int,
        "0",
        "revision to hash up to; the latest if not set",
    )])
    .examples(&[(
        "To compare with \"etcdctl endpoint hashkv\"",
        "etcdutl hashkv backup.db --rev 1000",
    )]),
    Command::with_action("help", "Prints help about a command", Action::Help)
        .operands("[command]")
        .examples(&[("About a command", "etcdutl help snapshot restore")]),
    Command::group(
        "kubernetes",
        KUBERNETES,
        "The commands that the pods of the Helm chart run (only in Ferrite)",
    ),
    command(
        "migrate",
        offline::migrate,
        "Changes the storage version of a data directory",
    )
    .usage("--data-dir {dir} --target-version X.Y")
    .flags(&[
        text("data-dir", "required: the data directory"),
        switch(
            "force",
            "set the storage version even if the migration fails; not recommended",
        ),
        text(
            "target-version",
            "required: the version of etcd to migrate to, as \"X.Y\", 3.5 at least",
        ),
    ])
    .required(&["data-dir", "target-version"])
    .examples(&[(
        "Back to the layout of 3.6, while its member does not run",
        "etcdutl migrate --data-dir /var/lib/etcd --target-version 3.6",
    )]),
    command(
        "recover",
        offline::recover,
        "Makes a new cluster of the newest log, when no quorum is left at the listed addresses (only in Ferrite)",
    )
    .usage("--data-dir {dir} [--dry-run] [options]")
    .flags(&[
        flag(
            "bump-revision",
            Kind::Uint,
            "1000000000",
            "number of revisions to skip and mark as compacted; more than the lost members can have written",
        ),
        flag(
            "data-dir",
            Kind::Repeated,
            "",
            "required: the data directory of a member that runs with --join, or of a stopped one; repeat it with --dry-run to compare stopped ones",
        ),
        switch(
            "dry-run",
            "print what compares the survivors, and change nothing",
        ),
        flag(
            "initial-advertise-peer-urls",
            Kind::List,
            "",
            "peer URLs of a stopped member; its old ones if not set",
        ),
        text("name", "name of a stopped member; its old one if not set"),
        flag(
            "wal-dir",
            Kind::Repeated,
            "",
            "the directory of the log, if it is not in the data directory; one for each --data-dir",
        ),
        switch("yes", "beside a running member, accept a possible loss of writes without a question"),
    ])
    .required(&["data-dir"])
    .examples(&[
        (
            "On one machine, while the members wait",
            "etcdutl recover --data-dir /var/lib/etcd",
        ),
        (
            "Name the best of several stopped members",
            "etcdutl recover --data-dir /mnt/m1 --data-dir /mnt/m2 --dry-run",
        ),
    ]),
    Command::group("snapshot", SNAPSHOT, "Describes and restores snapshots"),
    Command::group(
        "takeover",
        TAKEOVER,
        "Replaces the members of a running cluster one by one, etcd by Ferrite and back (only in Ferrite)",
    ),
    command(
        "trust",
        offline::trust,
        "Tells a waiting member to go on with its data, or to give that up for the cluster at a URL (only in Ferrite)",
    )
    .operands("--data-dir {dir} [peer URL]")
    .flags(&[text("data-dir", "required: the data directory of the running member")])
    .examples(&[("A founder that has never run before", "etcdutl trust --data-dir /var/lib/etcd"), ("A member from before its cluster grew", "etcdutl trust --data-dir /var/lib/etcd https://10.0.0.7:2380")]),
    command(
        "verify",
        offline::verify,
        "Looks for damage in a stopped member's database and log, or in a snapshot",
    )
    .operands("<data directory or file>")
    .flags(&[
        switch(
            "accept-damage",
            "replace a damaged database by its sound keys, as a new cluster, and keep the old files; only if no sound copy exists",
        ),
        text(
            "wal-dir",
            "the directory of the log, if it is not in the data directory",
        ),
    ])
    .examples(&[("A stopped member", "etcdutl verify /var/lib/etcd")]),
    Command::with_action("version", "Prints the version of etcdutl", Action::Version)
        .examples(&[("Of this program", "etcdutl version")]),
];

static BACKUP: &[Command<Run>] = &[
    command(
        "accept",
        |call| backup::run(BackupCommand::Accept, call),
        "Accepts a series that does not descend from the one before it",
    )
    .operands("<location> --series {number}")
    .flags(&backup::flags::ACCEPT)
    .required(&["series"])
    .examples(&[(
        "The cluster of series 2 has the right data",
        "etcdutl backup accept /var/lib/etcd-backup-run --series 2",
    )]),
    command(
        "diff",
        |call| backup::run(BackupCommand::Diff, call),
        "Prints what changed between two moments",
    )
    .operands("<location> --prefix {prefix} --from {time} [--to {time}] [options]")
    .flags(&backup::flags::DIFF)
    .required(&["prefix", "from"])
    .examples(&[(
        "What changed below app/ in the last hour",
        "etcdutl backup diff /var/lib/etcd-backup-run --prefix app/ --from 1h",
    )]),
    command(
        "history",
        |call| backup::run(BackupCommand::History, call),
        "Prints each saved change of a key, with its time",
    )
    .operands("<location> <key> [options]")
    .flags(&backup::flags::HISTORY)
    .examples(&[(
        "When and how a key changed",
        "etcdutl backup history /var/lib/etcd-backup-run app/config --diff",
    )]),
    command(
        "get",
        |call| backup::run(BackupCommand::Get, call),
        "Prints keys as they were, without restoring anything",
    )
    .operands("<location> <key> [--at {time}] [options]")
    .flags(&backup::flags::GET)
    .examples(&[(
        "A key as it was ten minutes ago",
        "etcdutl backup get /var/lib/etcd-backup-run app/config --at 10m",
    )]),
    command(
        "list",
        |call| backup::run(BackupCommand::List, call),
        "Lists from when to when one can go back, and each gap",
    )
    .operands("<location>")
    .examples(&[(
        "What is in a bucket",
        "etcdutl backup list s3://bucket/etcd",
    )]),
    command(
        "restore",
        |call| backup::run(BackupCommand::Restore, call),
        "Creates a member's data directory as of any moment",
    )
    .operands("<location> [--at {time}] --data-dir {output dir} [options]")
    .flags(&backup::flags::RESTORE)
    .examples(&[(
        "A cluster of one member, as of a time in UTC",
        "etcdutl backup restore s3://bucket/etcd --at \"2026-12-21 09:37 UTC\" --data-dir /var/lib/etcd",
    )]),
    command(
        "rotate",
        backup::rotate::run,
        "Adds a file of `snapshot save` to a directory of snapshots, and deletes those older than two weeks",
    )
    .operands("<time.part>")
    .examples(&[(
        "The file becomes 20261221T093700Z.db if it descends from the snapshot before it",
        "etcdutl backup rotate /var/lib/etcd-backup/20261221T093700Z.part",
    )]),
    command(
        "run",
        |call| backup::run(BackupCommand::Run, call),
        "Follows a cluster and saves every change until it is stopped",
    )
    .operands("<location> [options]")
    .flags(&backup::flags::RUN)
    .examples(&[
        (
            "To a folder",
            "etcdutl backup run /var/lib/etcd-backup-run --endpoints http://127.0.0.1:2379",
        ),
        (
            "To a bucket, with metrics",
            "etcdutl backup run s3://bucket/etcd --listen-metrics 127.0.0.1:2389",
        ),
    ]),
    command(
        "undo",
        |call| backup::run(BackupCommand::Undo, call),
        "Puts keys of the running cluster back to a moment, undoing every write up to the preview",
    )
    .operands("<location> {--prefix|--pattern|--namespace} {keys} --at {time} [options]")
    .flags(&backup::flags::UNDO)
    .examples(&[
        (
            "A deleted prefix returns to the running cluster",
            "etcdutl backup undo /var/lib/etcd-backup-run --prefix app/ --at 10m",
        ),
        (
            "A deleted namespace of Kubernetes returns; stop the controller manager first",
            "etcdutl backup undo /var/lib/etcd-backup-run --namespace team-a --at 10m",
        ),
    ]),
    command(
        "verify",
        |call| backup::run(BackupCommand::Verify, call),
        "Restores the latest state into a temporary file and compares it with the cluster",
    )
    .operands("<location> [options]")
    .flags(&backup::flags::VERIFY)
    .examples(&[(
        "Against the running cluster",
        "etcdutl backup verify /var/lib/etcd-backup-run --endpoints http://127.0.0.1:2379",
    )]),
];

static BBOLT: &[Command<Run>] = &[
    command(
        "buckets",
        offline::bbolt_buckets,
        "Lists the buckets of a database file",
    )
    .operands("<bbolt-file>")
    .examples(&[(
        "What an etcd database is made of",
        "etcdutl bbolt buckets default.etcd/member/snap/db",
    )]),
    command(
        "check",
        offline::bbolt_check,
        "Verifies every page of a database file and the free list",
    )
    .operands("<bbolt-file>")
    .examples(&[("Whether a file is whole", "etcdutl bbolt check backup.db")]),
    command(
        "get",
        offline::bbolt_get,
        "Prints the value of a key in a bucket",
    )
    .operands("<bbolt-file> [bucket...] <key>")
    .flags(&[
        flag("format", Kind::Text, "auto", FORMAT_HELP),
        flag(
            "parse-format",
            Kind::Text,
            "ascii-encoded",
            "format of the key argument (ascii-encoded, hex)",
        ),
    ])
    .examples(&[
        (
            "The version of the layout",
            "etcdutl bbolt get db meta storageVersion",
        ),
        (
            "A revision of a key, whose name is its number",
            "etcdutl bbolt get --parse-format=hex --format=ascii-encoded db key 00000000000000025f0000000000000000",
        ),
    ]),
    command("keys", offline::bbolt_keys, "Lists the keys of a bucket")
        .operands("<bbolt-file> <buckets>")
        .flags(&[flag("format", Kind::Text, "auto", FORMAT_HELP).short('f')])
        .examples(&[(
            "The members as the file has them",
            "etcdutl bbolt keys db members",
        )]),
    command("page", offline::bbolt_page, "Prints pages in readable form")
        .operands("<bbolt-file> [pageid...]")
        .flags(&[
            switch("all", "print every page"),
            flag("format-value", Kind::Text, "auto", FORMAT_HELP),
        ])
        .examples(&[
            ("Both roots of the file", "etcdutl bbolt page db 0 1"),
            (
                "Everything, without values",
                "etcdutl bbolt page --all --format-value=redacted db",
            ),
        ]),
    command(
        "stats",
        offline::bbolt_stats,
        "Counts pages, keys and bytes in use",
    )
    .operands("<bbolt-file> [prefix of buckets]")
    .examples(&[(
        "How full the pages of keys are",
        "etcdutl bbolt stats db key",
    )]),
];

static KUBERNETES: &[Command<Run>] = &[
    command(
        "control",
        |call| kubernetes::run(KubernetesCommand::Control, call),
        "Bootstraps, resizes, upgrades and recovers the cluster of a stateful set",
    )
    .usage("[options]")
    .flags(&kubernetes::flags::CONTROL),
    command(
        "create-secret",
        |call| kubernetes::run(KubernetesCommand::CreateSecret, call),
        "Creates the cluster secret of a new release, unless it exists",
    )
    .usage("[options]")
    .flags(&kubernetes::flags::CREATE_SECRET),
    command(
        "leave",
        |call| kubernetes::run(KubernetesCommand::Leave, call),
        "Removes surplus members before their pod ends",
    )
    .usage("[options]")
    .flags(&kubernetes::flags::LEAVE),
    command(
        "prepare",
        |call| kubernetes::run(KubernetesCommand::Prepare, call),
        "Restores or recovers the volume of a pod if the controller permits it",
    )
    .usage("[options]")
    .flags(&kubernetes::flags::PREPARE),
    command(
        "prune",
        |call| kubernetes::run(KubernetesCommand::Prune, call),
        "Deletes the oldest snapshots until another one fits",
    )
    .usage("[options]")
    .flags(&kubernetes::flags::PRUNE),
    command(
        "restore",
        |call| kubernetes::run(KubernetesCommand::Restore, call),
        "Reads a backup or a snapshot, and sends it to the first pod",
    )
    .operands("[options] -- [arguments of the restore]")
    .flags(&kubernetes::flags::RESTORE),
];

static SNAPSHOT: &[Command<Run>] = &[
    command(
        "restore",
        offline::snapshot_restore,
        "Creates a member's data directory from a snapshot",
    )
    .operands("<filename> --data-dir {output dir} [options]")
    .flags(&[
        flag(
            "bump-revision",
            Kind::Uint,
            "0",
            "number of revisions to skip, the same on every member; 0 keeps the revision and the history, as etcd does (default: up to the microseconds of the clock for a cluster of one, otherwise 1000000000)",
        ),
        DATA_DIR,
        INITIAL_ADVERTISE_PEER_URLS,
        INITIAL_CLUSTER,
        INITIAL_CLUSTER_TOKEN,
        flag(
            "initial-memory-map-size",
            Kind::Uint,
            "10737418240",
            "accepted without effect: Ferrite does not map the database into memory",
        ),
        switch(
            "mark-compacted",
            "mark all revisions up to the bumped one as compacted; implied unless --bump-revision is 0",
        ),
        NAME,
        switch(
            "skip-hash-check",
            "accept a file without a hash, such as a copy from a data directory, or with a wrong one",
        ),
        WAL_DIR,
    ])
    .examples(&[
        (
            "One member of three; do the same for each with its own name",
            "etcdutl snapshot restore backup.db --name m1 --initial-cluster m1=http://h1:2380,m2=http://h2:2380,m3=http://h3:2380 --initial-advertise-peer-urls http://h1:2380 --data-dir /var/lib/etcd",
        ),
        (
            "With the whole history, or beside members that etcd's etcdutl restores",
            "etcdutl snapshot restore backup.db --bump-revision 0 --data-dir /var/lib/etcd",
        ),
        (
            "A copy of a database file, which has no hash",
            "etcdutl snapshot restore db --skip-hash-check --data-dir /var/lib/etcd",
        ),
    ]),
    command(
        "status",
        offline::snapshot_status,
        "Describes a snapshot: hash, revision, total keys, total size, version",
    )
    .operands("<filename>")
    .examples(&[("As a table", "etcdutl snapshot status backup.db -w table")]),
];

static TAKEOVER: &[Command<Run>] = &[
    command(
        "back",
        |call| takeover::run(TakeoverCommand::Back, call),
        "Replaces Ferrite by etcd on one member, in place",
    )
    .usage("--member {name} --data-dir {dir} --stop {line} --start {line} [options]")
    .flags(&takeover::flags::BACK)
    .required(&["member", "data-dir", "stop", "start"]),
    command(
        "check",
        |call| takeover::run(TakeoverCommand::Check, call),
        "Checks whether the next step would be safe, and changes nothing",
    )
    .usage("[options]")
    .flags(&takeover::flags::CHECK),
    command(
        "replace",
        |call| takeover::run(TakeoverCommand::Replace, call),
        "Replaces a member by a new one, which is added as a learner and promoted first",
    )
    .usage("--member {name} --new-peer-urls {URLs} --new-endpoint {URL} --start {line} --stop {line} [options]")
    .flags(&takeover::flags::REPLACE)
    .required(&["member", "new-peer-urls", "new-endpoint", "stop", "start"]),
    command(
        "step",
        |call| takeover::run(TakeoverCommand::Step, call),
        "Replaces etcd by Ferrite on one member, in place",
    )
    .usage("--member {name} --data-dir {dir} --stop {line} --start {line} [options]")
    .flags(&takeover::flags::STEP)
    .required(&["member", "data-dir", "stop", "start"]),
];

#[cfg(test)]
mod tests {
    use super::*;
    use ferrite_cli::check;

    #[test]
    fn defaults_can_be_read_and_required_flags_exist() {
        check::flags(&ETCDUTL);
    }

    #[test]
    fn every_example_is_a_valid_command_line() {
        check::examples(&ETCDUTL);
    }

    #[test]
    fn a_unique_prefix_selects_a_command() {
        let name = |typed: &str| ETCDUTL.find(&[typed.into()]).names().pop();
        assert_eq!(name("snap"), Some("snapshot"));
        assert_eq!(name("h"), None);
        assert_eq!(name("ha"), Some("hashkv"));
        assert_eq!(name("d"), Some("defrag"));
        assert_eq!(name("archive"), None);
    }
}
