//! The flags of `backup`.

use ferrite_cli::flags::{Flag, Kind, flag};

const AT: Flag = flag(
    "at",
    Kind::Text,
    "",
    "the time to go back to: 2026-12-21T09:37:00Z, \"2026-12-21 09:37\" (in UTC), 10:37+01:00 (today) or \"10 minutes ago\"; the last saved change if not set",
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
    "the series to read, as `backup list` shows it; needed if a revision exists in more than one",
);
const IDENTITY: Flag = flag(
    "identity",
    Kind::Text,
    "",
    "file with the secret key of age, for an encrypted backup",
);
const WORK_DIR: Flag = flag(
    "work-dir",
    Kind::Text,
    "",
    "directory for temporary files, with room for a database; if not set, $TMPDIR, /var/tmp or another writable one",
);
const PREFIX: Flag = flag(
    "prefix",
    Kind::Text,
    "",
    "required: the beginning of the keys; \"\" means all keys",
);
pub const ENDPOINTS: Flag = flag(
    "endpoints",
    Kind::List,
    "127.0.0.1:2379",
    "client endpoints of the members; like the flags for certificates and --user, also read from ETCDCTL_ENDPOINTS and so on",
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
const USER: Flag = flag(
    "user",
    Kind::Text,
    "",
    "name:password of a user with the role root",
);

/// Flags that can also be set by a variable `ETCDCTL_…`.
pub static CONNECTION: [Flag; 6] = [CACERT, CERT, ENDPOINTS, INSECURE, KEY, USER];

pub static RUN: [Flag; 12] = [
    CACERT,
    CERT,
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
    flag(
        "listen-metrics",
        Kind::Text,
        "",
        "address for /metrics and /health, such as 127.0.0.1:2389; none if not set",
    ),
    USER,
    WORK_DIR,
];

pub static GET: [Flag; 10] = [
    AT,
    flag(
        "hex",
        Kind::Bool,
        "false",
        "print bytes as hexadecimal numbers",
    ),
    IDENTITY,
    flag("keys-only", Kind::Bool, "false", "print only the keys"),
    flag(
        "prefix",
        Kind::Bool,
        "false",
        "print all keys that begin with the argument",
    ),
    flag(
        "print-value-only",
        Kind::Bool,
        "false",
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

pub static DIFF: [Flag; 6] = [
    flag(
        "from",
        Kind::Text,
        "",
        "required: the earlier time, or a revision such as rev:1000",
    ),
    IDENTITY,
    PREFIX,
    SERIES,
    flag(
        "to",
        Kind::Text,
        "",
        "the later time, or a revision such as rev:2000; the last saved change if not set",
    ),
    WORK_DIR,
];

pub static UNDO: [Flag; 20] = [
    AT,
    CACERT,
    CERT,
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
    flag(
        "only-missing",
        Kind::Bool,
        "false",
        "only bring back deleted keys; overwrite and delete none",
    ),
    flag(
        "other-cluster",
        Kind::Bool,
        "false",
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
    flag(
        "show-values",
        Kind::Bool,
        "false",
        "print the values in the preview; they may be secrets",
    ),
    USER,
    WORK_DIR,
    flag(
        "yes",
        Kind::Bool,
        "false",
        "make the changes without a question",
    ),
];

pub static VERIFY: [Flag; 8] = [
    CACERT, CERT, ENDPOINTS, IDENTITY, INSECURE, KEY, USER, WORK_DIR,
];

pub static RESTORE: [Flag; 13] = [
    AT,
    flag(
        "bump-revision",
        Kind::Uint,
        "1000000000",
        "number of revisions to skip, so that watchers and Kubernetes notice the restore; they are marked as compacted. 0 skips none",
    ),
    flag(
        "data-dir",
        Kind::Text,
        "",
        "directory to create; <name>.etcd if not set",
    ),
    IDENTITY,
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
    flag("name", Kind::Text, "default", "name of this member"),
    REVISION,
    SERIES,
    flag(
        "snapshot",
        Kind::Text,
        "",
        "the full snapshot to take users and roles from, as the restore on the first machine prints it",
    ),
    flag(
        "wal-dir",
        Kind::Text,
        "",
        "directory of the write-ahead log; part of the data directory if not set",
    ),
    WORK_DIR,
];
