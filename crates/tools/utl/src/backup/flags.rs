//! The flags of `backup`.

use ferrite_cli::flags::{Flag, Kind, flag, switch, text};

use crate::flags::{
    CACERT, CERT, DATA_DIR, ENDPOINTS, INITIAL_ADVERTISE_PEER_URLS, INITIAL_CLUSTER,
    INITIAL_CLUSTER_TOKEN, INSECURE, KEY, NAME, SECRET, USER, WAL_DIR,
};

const AT: Flag = text(
    "at",
    "the time to go back to: 2026-12-21T09:37:00Z, \"2026-12-21 09:37 UTC\", 10:37+01:00 (today) or \"10 minutes ago\"; the last saved change if not set",
);
const REVISION: Flag = flag(
    "revision",
    Kind::Int,
    "0",
    "the revision to go back to, instead of a time",
);
const SERIES: Flag = flag(
    "series",
    Kind::Uint,
    "0",
    "the series to read, as `backup list` shows it; needed if a revision exists in more than one, or if the series is not accepted",
);
const CONTEXT: Flag = text(
    "context",
    "name of a connection that \"etcdctl context\" has stored",
);
const IDENTITY: Flag = text(
    "identity",
    "file with the secret key of age, for an encrypted backup",
);
const WORK_DIR: Flag = text(
    "work-dir",
    "directory for temporary files, with room for a database; if not set, $TMPDIR, /var/tmp or another writable one",
);
const PREFIX: Flag = text(
    "prefix",
    "required: the beginning of the keys; \"\" means all keys",
);

pub static ACCEPT: [Flag; 1] = [flag(
    "series",
    Kind::Uint,
    "0",
    "required: the series that has the right data, as `backup list` shows it",
)];

pub static RUN: [Flag; 14] = [
    CONTEXT,
    CACERT,
    CERT,
    SECRET,
    flag(
        "encrypt-to",
        Kind::List,
        "",
        "public keys of age that can decrypt the backup (age1…)",
    ),
    ENDPOINTS,
    flag(
        "every",
        Kind::Duration,
        "10s",
        "longest time between a change and its backup",
    ),
    flag(
        "full-every",
        Kind::Text,
        "1d",
        "time between two full snapshots",
    ),
    INSECURE,
    flag(
        "keep",
        Kind::Text,
        "14d",
        "how much of the past can be restored at least; older files are deleted",
    ),
    KEY,
    text(
        "listen-metrics",
        "address for /metrics and /health, such as 127.0.0.1:2389; none if not set",
    ),
    USER,
    WORK_DIR,
];

pub static GET: [Flag; 10] = [
    AT,
    switch("hex", "print bytes as hexadecimal numbers"),
    IDENTITY,
    switch("keys-only", "print only the keys"),
    switch("prefix", "print all keys that begin with the argument"),
    switch(
        "print-value-only",
        "print only the values, in the format simple",
    ),
    REVISION,
    SERIES,
    flag(
        "limit",
        Kind::Uint,
        "0",
        "maximum number of keys; 0 means all",
    ),
    WORK_DIR,
];

pub static HISTORY: [Flag; 5] = [
    ferrite_cli::history::DIFF,
    IDENTITY,
    ferrite_cli::history::PREFIX,
    SERIES,
    WORK_DIR,
];

pub static DIFF: [Flag; 6] = [
    text(
        "from",
        "required: the earlier time, or a revision such as rev:1000",
    ),
    IDENTITY,
    PREFIX,
    SERIES,
    text(
        "to",
        "the later time, or a revision such as rev:2000; the last saved change if not set",
    ),
    WORK_DIR,
];

pub static UNDO: [Flag; 22] = [
    CONTEXT,
    AT,
    CACERT,
    CERT,
    SECRET,
    flag(
        "check-after",
        Kind::Duration,
        "2s",
        "time to wait after the changes before checking that the keys are still there",
    ),
    ENDPOINTS,
    IDENTITY,
    INSECURE,
    KEY,
    flag(
        "kubernetes-prefix",
        Kind::Text,
        "/registry",
        "the --etcd-prefix of the API server, for --namespace",
    ),
    flag(
        "namespace",
        Kind::List,
        "",
        "namespaces of Kubernetes, each with its objects and custom resources",
    ),
    switch(
        "only-missing",
        "only bring back deleted keys; overwrite and delete none",
    ),
    switch(
        "other-cluster",
        "allow another cluster than the one that the backup is of",
    ),
    flag(
        "pattern",
        Kind::Repeated,
        "",
        "a prefix in which * stands for any characters except /; can be repeated",
    ),
    flag(
        "prefix",
        Kind::Repeated,
        "",
        "the beginning of the keys; \"\" means all keys; can be repeated",
    ),
    REVISION,
    SERIES,
    switch(
        "show-values",
        "print the values in the preview; they may be secrets",
    ),
    USER,
    WORK_DIR,
    switch("yes", "make the changes without a question"),
];

pub static VERIFY: [Flag; 10] = [
    CONTEXT, CACERT, CERT, SECRET, ENDPOINTS, IDENTITY, INSECURE, KEY, USER, WORK_DIR,
];

pub static RESTORE: [Flag; 13] = [
    AT,
    flag(
        "bump-revision",
        Kind::Uint,
        "1000000000",
        "number of revisions to skip, so that watchers and Kubernetes notice the restore; they are marked as compacted. If not set, as many as lead above every series. 0 skips none",
    ),
    DATA_DIR,
    IDENTITY,
    INITIAL_ADVERTISE_PEER_URLS,
    INITIAL_CLUSTER,
    INITIAL_CLUSTER_TOKEN,
    NAME,
    REVISION,
    SERIES,
    text(
        "snapshot",
        "the snapshot to take users and roles from, as the restore on the first machine prints it",
    ),
    WAL_DIR,
    WORK_DIR,
];
