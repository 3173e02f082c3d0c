//! The flags of `takeover`.

use ferrite_cli::flags::{Flag, Kind, flag, switch, text};

use crate::flags::{CACERT, CERT, INSECURE, KEY, SECRET, USER};

const ENDPOINTS: Flag =
    ferrite_client::flags::ENDPOINTS.with_help("client endpoints of all members");
const PEER_CACERT: Flag = text(
    "peer-cacert",
    "CA certificates for verifying the members' peer ports (PEM); --cacert if not set",
);
const PEER_CERT: Flag = text(
    "peer-cert",
    "client certificate for the members' peer ports (PEM); --cert if not set",
);
const PEER_KEY: Flag = text(
    "peer-key",
    "private key of --peer-cert (PEM); --key if not set",
);
const WAIT: Flag = flag("wait", Kind::Duration, "1m0s", "maximum time of each wait");
const MEMBER: Flag = text("member", "required: name or ID of the member to replace");
const DATA: Flag = text("data-dir", "required: the data directory of the member");
const WAL: Flag = text(
    "wal-dir",
    "directory of its write-ahead log, if that is not in the data directory",
);
const STOP: Flag = text(
    "stop",
    "required: shell command that stops the old program and waits until it has ended",
);
const START: Flag = text(
    "start",
    "required: shell command that starts the new program and returns; \"$@\" are the flags of the old one",
);
const FALLBACK: Flag = text(
    "fallback",
    "shell command that starts the old program again if the new one does not start",
);
const DOWNTIME: Flag = switch(
    "allow-downtime",
    "continue although the cluster has no quorum during the step, as with one or two members",
);
const LAST: Flag = switch(
    "last",
    "continue although the cluster version will rise afterwards",
);

pub static CHECK: [Flag; 14] = [
    CACERT,
    CERT,
    SECRET,
    text(
        "data-dir",
        "data directory to check as well; no server may be using it",
    ),
    ENDPOINTS,
    INSECURE,
    KEY,
    text("member", "name or ID of the member to replace next"),
    PEER_CACERT,
    PEER_CERT,
    PEER_KEY,
    USER,
    WAIT,
    WAL,
];

pub static STEP: [Flag; 19] = [
    DOWNTIME,
    CACERT,
    CERT,
    SECRET,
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

pub static BACK: [Flag; 19] = [
    DOWNTIME,
    CACERT,
    CERT,
    SECRET,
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

pub static REPLACE: [Flag; 18] = [
    CACERT,
    CERT,
    SECRET,
    ENDPOINTS,
    INSECURE,
    KEY,
    LAST,
    MEMBER,
    text(
        "new-endpoint",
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
    text(
        "to",
        "version of the new member if it runs etcd, such as 3.5",
    ),
    USER,
    WAIT,
];
