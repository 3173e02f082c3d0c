//! The flags of `kubernetes`. The connection to the cluster comes from the variables of `etcdctl`.

use ferrite_cli::flags::{Flag, Kind, flag};

const NAME: Flag = flag("name", Kind::Text, "etcd", "name of the stateful set");
const PKI: Flag = flag(
    "pki",
    Kind::Text,
    "",
    "directory with ca.crt and the files of `member` and `root`; no TLS if not set",
);
const RESTORES: Flag = flag(
    "restore",
    Kind::Bool,
    "false",
    "the cluster begins with a restore",
);
const DIR: Flag = flag(
    "dir",
    Kind::Text,
    "/var/lib/etcd-backup",
    "directory with the snapshots",
);
const VOLUME: Flag = flag(
    "volume",
    Kind::Text,
    "/var/lib/etcd",
    "directory that holds the data directory",
);

pub static CONTROL: [Flag; 8] = [
    flag(
        "leader-zone",
        Kind::Text,
        "",
        "zone to which the leadership is moved",
    ),
    flag("members", Kind::Uint, "3", "the --cluster-size of new pods"),
    NAME,
    PKI,
    flag(
        "recovery-attempt",
        Kind::Uint,
        "1",
        "tells recoveries with the same survivor apart",
    ),
    flag(
        "recovery-survivor",
        Kind::Text,
        "",
        "pod from which a cluster without a quorum is recovered, once",
    ),
    RESTORES,
    flag(
        "values-digest",
        Kind::Text,
        "",
        "act only while the stateful set has this annotation ferrite/values",
    ),
];
pub static LEAVE: [Flag; 2] = [NAME, PKI];
pub static PREPARE: [Flag; 5] = [
    NAME,
    PKI,
    flag("pod-uid", Kind::Text, "", "UID of this pod"),
    RESTORES,
    VOLUME,
];
pub static PRUNE: [Flag; 1] = [DIR];
pub static RESTORE: [Flag; 5] = [
    DIR,
    NAME,
    PKI,
    flag(
        "snapshot",
        Kind::Text,
        "",
        "restore this file in --dir, or the `latest`, instead of a continuous backup",
    ),
    VOLUME,
];
