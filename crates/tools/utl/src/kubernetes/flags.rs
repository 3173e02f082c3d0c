//! The flags of `kubernetes`. The connection to the cluster comes from the variables of `etcdctl`.

use ferrite_cli::flags::{Flag, Kind, flag, switch, text};

const NAME: Flag = flag("name", Kind::Text, "etcd", "name of the stateful set");
const PKI: Flag = text(
    "pki",
    "directory with ca.crt and the files of `member` and `root`",
);
const SECRET: Flag = text(
    "cluster-secret-file",
    "file with the cluster secret; no TLS without it and --pki",
);
const RESTORES: Flag = switch("restore", "the cluster begins with a restore");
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

pub static CONTROL: [Flag; 10] = [
    SECRET,
    switch(
        "keep-open-pods",
        "replace no pod while one lacks the label ferrite/client-policy",
    ),
    text("leader-zone", "zone to which the leadership is moved"),
    flag("members", Kind::Uint, "3", "the --cluster-size of new pods"),
    NAME,
    PKI,
    flag(
        "recovery-attempt",
        Kind::Uint,
        "1",
        "tells recoveries with the same survivor apart",
    ),
    text(
        "recovery-survivor",
        "pod from which a cluster without a quorum is recovered, once",
    ),
    RESTORES,
    text(
        "values-digest",
        "act only while the stateful set has this annotation ferrite/values",
    ),
];
pub static CREATE_SECRET: [Flag; 1] = [NAME];
pub static LEAVE: [Flag; 3] = [SECRET, NAME, PKI];
pub static PREPARE: [Flag; 6] = [
    SECRET,
    NAME,
    PKI,
    text("pod-uid", "UID of this pod"),
    RESTORES,
    VOLUME,
];
pub static PRUNE: [Flag; 1] = [DIR];
pub static RESTORE: [Flag; 6] = [
    SECRET,
    DIR,
    NAME,
    PKI,
    text(
        "snapshot",
        "restore this file in --dir, or the `latest`, instead of a continuous backup",
    ),
    VOLUME,
];
