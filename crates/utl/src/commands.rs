//! The tree of commands: one table for parsing, abbreviations, suggestions, help and completion.

use ferrite_cli::flags::{Flag, Kind, flag};

use crate::backup::{BackupCommand, flags as backup};
use crate::kubernetes::{KubernetesCommand, flags as kubernetes};
use crate::takeover::TakeoverCommand;

/// What a command does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// A command that only has subcommands.
    Group,
    /// Prints help about a topic.
    Help,
    /// Prints versions.
    Version,
    /// Prints a completion script.
    Completion,
    /// Defragments a database.
    Defrag,
    /// Lists what fills a database.
    Du,
    /// Hashes the key space.
    HashKv,
    /// Changes the storage version.
    Migrate,
    /// Makes a new cluster of a survivor.
    Recover,
    /// Looks for damage.
    Verify,
    /// Creates a data directory from a snapshot.
    SnapshotRestore,
    /// Describes a snapshot.
    SnapshotStatus,
    /// Verifies a database file.
    BboltCheck,
    /// Counts pages and keys.
    BboltStats,
    /// Lists buckets.
    BboltBuckets,
    /// Lists the keys of a bucket.
    BboltKeys,
    /// Prints a value.
    BboltGet,
    /// Prints pages.
    BboltPage,
    /// Makes and reads continuous backups.
    Backup(BackupCommand),
    /// Runs a part of the Helm chart.
    Kubernetes(KubernetesCommand),
    /// Replaces members of a running cluster.
    Takeover(TakeoverCommand),
}

/// One command.
#[derive(Debug)]
pub struct Command {
    /// Its name.
    pub name: &'static str,
    /// The arguments in the usage line, after the name.
    pub usage: &'static str,
    /// One line of help.
    pub help: &'static str,
    /// The flags of the command.
    pub flags: &'static [Flag],
    /// The names of the required flags.
    pub required: &'static [&'static str],
    /// Subcommands.
    pub children: &'static [Command],
    /// What it does.
    pub action: Action,
}

/// Flags that every command takes.
pub static GLOBAL: [Flag; 2] = [
    flag(
        "timeout",
        Kind::Duration,
        "10s",
        "maximum time to wait for the lock of the database file; 0 waits forever",
    ),
    Flag {
        name: "write-out",
        short: Some('w'),
        kind: Kind::Text,
        default: "simple",
        help: "output form (fields, json, protobuf, simple, table)",
    },
];

static DEFRAG: [Flag; 1] = [flag(
    "data-dir",
    Kind::Text,
    "",
    "required: the data directory; no server may be using it",
)];

static HASHKV: [Flag; 1] = [flag(
    "rev",
    Kind::Int,
    "0",
    "revision to hash up to; the latest if not set",
)];

static VERIFY: [Flag; 2] = [
    flag(
        "accept-damage",
        Kind::Bool,
        "false",
        "replace a damaged database by its sound keys, as a new cluster, and keep the old files; only if no sound copy exists",
    ),
    flag(
        "wal-dir",
        Kind::Text,
        "",
        "the directory of the log, if it is not in the data directory",
    ),
];

static MIGRATE: [Flag; 3] = [
    flag("data-dir", Kind::Text, "", "required: the data directory"),
    flag(
        "force",
        Kind::Bool,
        "false",
        "set the storage version even if the migration fails; not recommended",
    ),
    flag(
        "target-version",
        Kind::Text,
        "",
        "required: the version of etcd to migrate to, as \"X.Y\", 3.5 at least",
    ),
];

static RECOVER: [Flag; 6] = [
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
        "required: the data directory of a stopped member; repeat it with --dry-run to find the best one",
    ),
    flag(
        "dry-run",
        Kind::Bool,
        "false",
        "print what compares the survivors, and change nothing",
    ),
    flag(
        "initial-advertise-peer-urls",
        Kind::List,
        "",
        "peer URLs of the member; its old ones if not set",
    ),
    flag(
        "name",
        Kind::Text,
        "",
        "name of the member; its old one if not set",
    ),
    flag(
        "wal-dir",
        Kind::Repeated,
        "",
        "the directory of the log, if it is not in the data directory; one for each --data-dir",
    ),
];

static RESTORE: [Flag; 10] = [
    flag(
        "bump-revision",
        Kind::Uint,
        "0",
        "number of revisions to skip after the latest one",
    ),
    flag(
        "data-dir",
        Kind::Text,
        "",
        "directory to create; <name>.etcd if not set",
    ),
    flag(
        "initial-advertise-peer-urls",
        Kind::Text,
        "http://localhost:2380",
        "peer URLs of this member",
    ),
    flag(
        "initial-cluster",
        Kind::Text,
        "default=http://localhost:2380",
        "members of the new cluster",
    ),
    flag(
        "initial-cluster-token",
        Kind::Text,
        "etcd-cluster",
        "token of the new cluster",
    ),
    flag(
        "initial-memory-map-size",
        Kind::Uint,
        "10737418240",
        "accepted without effect: Ferrite does not map the database into memory",
    ),
    flag(
        "mark-compacted",
        Kind::Bool,
        "false",
        "mark all revisions up to the bumped one as compacted; required with --bump-revision, and only allowed with it",
    ),
    flag("name", Kind::Text, "default", "name of this member"),
    flag(
        "skip-hash-check",
        Kind::Bool,
        "false",
        "accept a file without a hash, such as a copy from a data directory, or with a wrong one",
    ),
    flag(
        "wal-dir",
        Kind::Text,
        "",
        "directory of the write-ahead log; part of the data directory if not set",
    ),
];

const ENDPOINTS: Flag = flag(
    "endpoints",
    Kind::List,
    "127.0.0.1:2379",
    "client endpoints of all members",
);
const CACERT: Flag = flag(
    "cacert",
    Kind::Text,
    "",
    "CA certificates for verifying the members (PEM)",
);
const CERT: Flag = flag("cert", Kind::Text, "", "client certificate (PEM)");
const KEY: Flag = flag("key", Kind::Text, "", "private key of --cert (PEM)");
const INSECURE: Flag = flag(
    "insecure-skip-tls-verify",
    Kind::Bool,
    "false",
    "do not verify the members' certificates",
);
const PEER_CACERT: Flag = flag(
    "peer-cacert",
    Kind::Text,
    "",
    "CA certificates for verifying the members' peer ports (PEM); --cacert if not set",
);
const PEER_CERT: Flag = flag(
    "peer-cert",
    Kind::Text,
    "",
    "client certificate for the members' peer ports (PEM); --cert if not set",
);
const PEER_KEY: Flag = flag(
    "peer-key",
    Kind::Text,
    "",
    "private key of --peer-cert (PEM); --key if not set",
);
const USER: Flag = flag(
    "user",
    Kind::Text,
    "",
    "name:password of a user with the role root",
);
const WAIT: Flag = flag("wait", Kind::Duration, "1m0s", "maximum time of each wait");
const MEMBER: Flag = flag(
    "member",
    Kind::Text,
    "",
    "required: name or ID of the member to replace",
);
const DATA: Flag = flag(
    "data-dir",
    Kind::Text,
    "",
    "required: the data directory of the member",
);
const WAL: Flag = flag(
    "wal-dir",
    Kind::Text,
    "",
    "directory of its write-ahead log, if that is not in the data directory",
);
const STOP: Flag = flag(
    "stop",
    Kind::Text,
    "",
    "required: shell command that stops the old program and waits until it has ended",
);
const START: Flag = flag(
    "start",
    Kind::Text,
    "",
    "required: shell command that starts the new program and returns; \"$@\" are the flags of the old one",
);
const FALLBACK: Flag = flag(
    "fallback",
    Kind::Text,
    "",
    "shell command that starts the old program again if the new one does not start",
);
const DOWNTIME: Flag = flag(
    "allow-downtime",
    Kind::Bool,
    "false",
    "continue although the cluster has no quorum during the step, as with one or two members",
);
const LAST: Flag = flag(
    "last",
    Kind::Bool,
    "false",
    "continue although the cluster version will rise afterwards",
);

static TAKEOVER_CHECK: [Flag; 13] = [
    CACERT,
    CERT,
    flag(
        "data-dir",
        Kind::Text,
        "",
        "data directory to check as well; no server may be using it",
    ),
    ENDPOINTS,
    INSECURE,
    KEY,
    flag(
        "member",
        Kind::Text,
        "",
        "name or ID of the member to replace next",
    ),
    PEER_CACERT,
    PEER_CERT,
    PEER_KEY,
    USER,
    WAIT,
    WAL,
];

static TAKEOVER_STEP: [Flag; 18] = [
    DOWNTIME,
    CACERT,
    CERT,
    DATA,
    ENDPOINTS,
    FALLBACK,
    INSECURE,
    KEY,
    LAST,
    MEMBER,
    PEER_CACERT,
    PEER_CERT,
    PEER_KEY,
    START,
    STOP,
    USER,
    WAIT,
    WAL,
];

static TAKEOVER_BACK: [Flag; 18] = [
    DOWNTIME,
    CACERT,
    CERT,
    DATA,
    ENDPOINTS,
    FALLBACK,
    INSECURE,
    KEY,
    MEMBER,
    PEER_CACERT,
    PEER_CERT,
    PEER_KEY,
    START,
    STOP,
    flag("to", Kind::Text, "3.5", "version of etcd to return to"),
    USER,
    WAIT,
    WAL,
];

static TAKEOVER_REPLACE: [Flag; 17] = [
    CACERT,
    CERT,
    ENDPOINTS,
    INSECURE,
    KEY,
    LAST,
    MEMBER,
    flag(
        "new-endpoint",
        Kind::Text,
        "",
        "required: client endpoint of the new member",
    ),
    flag(
        "new-peer-urls",
        Kind::List,
        "",
        "required: peer URLs of the new member",
    ),
    PEER_CACERT,
    PEER_CERT,
    PEER_KEY,
    START,
    STOP,
    flag(
        "to",
        Kind::Text,
        "",
        "version of the new member if it runs etcd, such as 3.5",
    ),
    USER,
    WAIT,
];

static TAKEOVER: [Command; 4] = [
    Command {
        required: &["member", "data-dir", "stop", "start"],
        ..leaf(
            "back",
            "--member {name} --data-dir {dir} --stop {line} --start {line} [options]",
            "Replaces Ferrite by etcd on one member, in place",
            &TAKEOVER_BACK,
            Action::Takeover(TakeoverCommand::Back),
        )
    },
    leaf(
        "check",
        "[options]",
        "Checks whether the next step would be safe, and changes nothing",
        &TAKEOVER_CHECK,
        Action::Takeover(TakeoverCommand::Check),
    ),
    Command {
        required: &["member", "new-peer-urls", "new-endpoint", "stop", "start"],
        ..leaf(
            "replace",
            "--member {name} --new-peer-urls {URLs} --new-endpoint {URL} --start {line} --stop {line} [options]",
            "Replaces a member by a new one, which is added as a learner and promoted first",
            &TAKEOVER_REPLACE,
            Action::Takeover(TakeoverCommand::Replace),
        )
    },
    Command {
        required: &["member", "data-dir", "stop", "start"],
        ..leaf(
            "step",
            "--member {name} --data-dir {dir} --stop {line} --start {line} [options]",
            "Replaces etcd by Ferrite on one member, in place",
            &TAKEOVER_STEP,
            Action::Takeover(TakeoverCommand::Step),
        )
    },
];

const fn leaf(
    name: &'static str,
    usage: &'static str,
    help: &'static str,
    flags: &'static [Flag],
    action: Action,
) -> Command {
    Command {
        name,
        usage,
        help,
        flags,
        required: &[],
        children: &[],
        action,
    }
}

static SNAPSHOT: [Command; 2] = [
    leaf(
        "restore",
        "<filename> --data-dir {output dir} [options]",
        "Creates a member's data directory from a snapshot",
        &RESTORE,
        Action::SnapshotRestore,
    ),
    leaf(
        "status",
        "<filename>",
        "Describes a snapshot: hash, revision, total keys, total size, version",
        &[],
        Action::SnapshotStatus,
    ),
];

const FORMAT_HELP: &str = "how bytes are shown (auto, ascii-encoded, hex, bytes, redacted)";

static BBOLT_KEYS: [Flag; 1] = [Flag {
    short: Some('f'),
    ..flag("format", Kind::Text, "auto", FORMAT_HELP)
}];

static BBOLT_GET: [Flag; 2] = [
    flag("format", Kind::Text, "auto", FORMAT_HELP),
    flag(
        "parse-format",
        Kind::Text,
        "ascii-encoded",
        "format of the key argument (ascii-encoded, hex)",
    ),
];

static BBOLT_PAGE: [Flag; 2] = [
    flag("all", Kind::Bool, "false", "print every page"),
    flag("format-value", Kind::Text, "auto", FORMAT_HELP),
];

static BBOLT: [Command; 6] = [
    leaf(
        "buckets",
        "<bbolt-file>",
        "Lists the buckets of a database file",
        &[],
        Action::BboltBuckets,
    ),
    leaf(
        "check",
        "<bbolt-file>",
        "Verifies every page of a database file and the free list",
        &[],
        Action::BboltCheck,
    ),
    leaf(
        "get",
        "<bbolt-file> [bucket...] <key>",
        "Prints the value of a key in a bucket",
        &BBOLT_GET,
        Action::BboltGet,
    ),
    leaf(
        "keys",
        "<bbolt-file> <buckets>",
        "Lists the keys of a bucket",
        &BBOLT_KEYS,
        Action::BboltKeys,
    ),
    leaf(
        "page",
        "<bbolt-file> [pageid...]",
        "Prints pages in readable form",
        &BBOLT_PAGE,
        Action::BboltPage,
    ),
    leaf(
        "stats",
        "<bbolt-file> [prefix of buckets]",
        "Counts pages, keys and bytes in use",
        &[],
        Action::BboltStats,
    ),
];

static BACKUP: [Command; 7] = [
    Command {
        required: &["prefix", "from"],
        ..leaf(
            "diff",
            "<place> --prefix {prefix} --from {time} [--to {time}] [options]",
            "Prints what changed between two moments",
            &backup::DIFF,
            Action::Backup(BackupCommand::Diff),
        )
    },
    leaf(
        "get",
        "<place> <key> [--at {time}] [options]",
        "Prints keys as they were, without restoring anything",
        &backup::GET,
        Action::Backup(BackupCommand::Get),
    ),
    leaf(
        "list",
        "<place>",
        "Lists from when to when one can go back, and each gap",
        &[],
        Action::Backup(BackupCommand::List),
    ),
    leaf(
        "restore",
        "<place> [--at {time}] --data-dir {output dir} [options]",
        "Creates a member's data directory as of any moment",
        &backup::RESTORE,
        Action::Backup(BackupCommand::Restore),
    ),
    leaf(
        "run",
        "<place> [options]",
        "Follows a cluster and saves every change until it is stopped",
        &backup::RUN,
        Action::Backup(BackupCommand::Run),
    ),
    leaf(
        "undo",
        "<place> {--prefix|--pattern|--namespace} {keys} --at {time} [options]",
        "Puts keys of the running cluster back to a moment; only writes after the preview are never overwritten",
        &backup::UNDO,
        Action::Backup(BackupCommand::Undo),
    ),
    leaf(
        "verify",
        "<place> [options]",
        "Restores the latest state into a temporary file and compares it with the cluster",
        &backup::VERIFY,
        Action::Backup(BackupCommand::Verify),
    ),
];

static KUBERNETES: [Command; 5] = [
    leaf(
        "control",
        "[options]",
        "Bootstraps, resizes, upgrades and recovers the cluster of a stateful set",
        &kubernetes::CONTROL,
        Action::Kubernetes(KubernetesCommand::Control),
    ),
    leaf(
        "leave",
        "[options]",
        "Removes surplus members before their pod ends",
        &kubernetes::LEAVE,
        Action::Kubernetes(KubernetesCommand::Leave),
    ),
    leaf(
        "prepare",
        "[options]",
        "Restores or recovers the volume of a pod if the controller permits it",
        &kubernetes::PREPARE,
        Action::Kubernetes(KubernetesCommand::Prepare),
    ),
    leaf(
        "prune",
        "[options]",
        "Deletes the oldest snapshots until another one fits",
        &kubernetes::PRUNE,
        Action::Kubernetes(KubernetesCommand::Prune),
    ),
    leaf(
        "restore",
        "[options] -- [arguments of the restore]",
        "Reads a backup or a snapshot, and sends it to the first pod",
        &kubernetes::RESTORE,
        Action::Kubernetes(KubernetesCommand::Restore),
    ),
];

/// The top-level commands.
pub static COMMANDS: [Command; 14] = [
    Command {
        children: &BACKUP,
        ..leaf(
            "backup",
            "<subcommand>",
            "Saves every change of a cluster to a folder or bucket, and goes back to any moment (only in Ferrite)",
            &[],
            Action::Group,
        )
    },
    Command {
        children: &BBOLT,
        ..leaf(
            "bbolt",
            "<subcommand>",
            "Inspects a database file, like bbolt's own tool",
            &[],
            Action::Group,
        )
    },
    leaf(
        "completion",
        "[bash|zsh|fish|powershell]",
        "Prints a completion script for a shell",
        &[],
        Action::Completion,
    ),
    Command {
        required: &["data-dir"],
        ..leaf(
            "defrag",
            "--data-dir {dir}",
            "Defragments a database file, which returns its free space to the disk",
            &DEFRAG,
            Action::Defrag,
        )
    },
    leaf(
        "du",
        "<file or data directory> [prefix]",
        "Lists what fills a snapshot or a stopped member, by prefix",
        &ferrite_cli::usage::FLAGS,
        Action::Du,
    ),
    leaf(
        "hashkv",
        "<filename>",
        "Prints the hash of the key space in a database file",
        &HASHKV,
        Action::HashKv,
    ),
    leaf(
        "help",
        "[command]",
        "Prints help about a command",
        &[],
        Action::Help,
    ),
    Command {
        children: &KUBERNETES,
        ..leaf(
            "kubernetes",
            "<subcommand>",
            "The commands that the pods of the Helm chart run (only in Ferrite)",
            &[],
            Action::Group,
        )
    },
    Command {
        required: &["data-dir", "target-version"],
        ..leaf(
            "migrate",
            "--data-dir {dir} --target-version X.Y",
            "Changes the storage version of a data directory",
            &MIGRATE,
            Action::Migrate,
        )
    },
    Command {
        required: &["data-dir"],
        ..leaf(
            "recover",
            "--data-dir {dir} [--dry-run] [options]",
            "Makes a new cluster of one stopped member, after the quorum is lost for good (only in Ferrite)",
            &RECOVER,
            Action::Recover,
        )
    },
    Command {
        children: &SNAPSHOT,
        ..leaf(
            "snapshot",
            "<subcommand>",
            "Describes and restores snapshots",
            &[],
            Action::Group,
        )
    },
    Command {
        children: &TAKEOVER,
        ..leaf(
            "takeover",
            "<subcommand>",
            "Replaces the members of a running cluster one by one, etcd by Ferrite and back (only in Ferrite)",
            &[],
            Action::Group,
        )
    },
    leaf(
        "verify",
        "<data directory or file>",
        "Looks for damage in a stopped member's database and log, or in a snapshot",
        &VERIFY,
        Action::Verify,
    ),
    leaf(
        "version",
        "",
        "Prints the version of etcdutl",
        &[],
        Action::Version,
    ),
];

/// Finds a command by its name or by an unambiguous prefix of it.
pub fn find(commands: &'static [Command], name: &str) -> Option<&'static Command> {
    if let Some(command) = commands.iter().find(|c| c.name == name) {
        return Some(command);
    }
    // As in etcd, `d` stands for `defrag`.
    let mut matching = commands
        .iter()
        .filter(|c| c.name.starts_with(name) && c.name != "du");
    match (matching.next(), matching.next()) {
        (Some(command), None) => Some(command),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ferrite_cli::flags::ParsedFlags;

    #[test]
    fn defaults_can_be_read_and_required_flags_exist() {
        fn visit(commands: &'static [Command]) {
            for command in commands {
                let values = ParsedFlags::new(GLOBAL.iter().chain(command.flags).collect());
                for flag in values.known() {
                    assert!(values.get(flag.name).is_some(), "{}", flag.name);
                }
                for name in command.required {
                    assert!(command.flags.iter().any(|f| f.name == *name));
                }
                visit(command.children);
            }
        }
        visit(&COMMANDS);
    }

    #[test]
    fn a_unique_prefix_selects_a_command() {
        let name = |typed| find(&COMMANDS, typed).map(|c| c.name);
        assert_eq!(name("snap"), Some("snapshot"));
        assert_eq!(name("h"), None);
        assert_eq!(name("ha"), Some("hashkv"));
        assert_eq!(name("d"), Some("defrag"));
        assert_eq!(name("archive"), None);
    }
}
