//! The flags that several groups of commands have.

use ferrite_cli::flags::{Flag, Kind, flag, text};
pub use ferrite_client::flags::{CACERT, CERT, INSECURE, KEY, SECRET, USER};

// The connection to a running cluster.
pub const ENDPOINTS: Flag = ferrite_client::flags::ENDPOINTS.with_help(
    "client endpoints of the members; like the flags for certificates and --user, also read from ETCDCTL_ENDPOINTS and so on",
);

/// Flags that can also be set by a variable `ETCDCTL_…`.
pub static CONNECTION: [Flag; 7] = [CACERT, CERT, SECRET, ENDPOINTS, INSECURE, KEY, USER];

// The member that a restore creates.
pub const DATA_DIR: Flag = text("data-dir", "directory to create; <name>.etcd if not set");
pub const INITIAL_ADVERTISE_PEER_URLS: Flag = flag(
    "initial-advertise-peer-urls",
    Kind::Text,
    "http://localhost:2380",
    "peer URLs of this member",
);
pub const INITIAL_CLUSTER: Flag = flag(
    "initial-cluster",
    Kind::Text,
    "default=http://localhost:2380",
    "members of the new cluster",
);
pub const INITIAL_CLUSTER_TOKEN: Flag = flag(
    "initial-cluster-token",
    Kind::Text,
    "etcd-cluster",
    "token of the new cluster",
);
pub const NAME: Flag = flag("name", Kind::Text, "default", "name of this member");
pub const WAL_DIR: Flag = text(
    "wal-dir",
    "directory of the write-ahead log; part of the data directory if not set",
);
