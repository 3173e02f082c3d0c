//! The flags that are also read outside the command line: from variables, contexts or standard input.

use ferrite_cli::flags::Kind::{Bool, Duration, Int, Text};
use ferrite_cli::flags::{Flag, ParsedFlags, flag, switch, text};
use ferrite_cli::secret;
use ferrite_client::flags::{CACERT, CERT, ENDPOINTS, INSECURE, KEY, SECRET, USER};

/// The flags of every command.
pub static GLOBAL: [Flag; 23] = [
    ENDPOINTS,
    text(
        "context",
        "name of the stored connection to use (see etcdctl context); an empty name means none",
    ),
    switch(
        "debug",
        "print the settings and every step of the connections to standard error",
    ),
    flag(
        "write-out",
        Text,
        "simple",
        "form of the output (fields, json, protobuf, simple, table)",
    )
    .short('w'),
    switch("hex", "print keys, values and IDs in hexadecimal"),
    flag(
        "dial-timeout",
        Duration,
        "2s",
        "how long connecting may take",
    ),
    flag(
        "command-timeout",
        Duration,
        "5s",
        "how long the command may take, connecting aside",
    ),
    flag(
        "keepalive-time",
        Duration,
        "2s",
        "silence after which a connection is probed",
    ),
    flag(
        "keepalive-timeout",
        Duration,
        "6s",
        "how long the answer to a probe may take",
    ),
    flag(
        "max-request-bytes",
        Int,
        "0",
        "largest request (0 means 2 MiB)",
    ),
    flag(
        "max-recv-bytes",
        Int,
        "0",
        "largest response (0 means 2 GiB)",
    ),
    flag("insecure-transport", Bool, "true", "do without TLS"),
    flag(
        "insecure-discovery",
        Bool,
        "true",
        "accept addresses without TLS from DNS",
    ),
    INSECURE.with_help("do not check the server's certificate (for tests)"),
    CERT.with_help("file with this client's TLS certificate"),
    SECRET,
    KEY.with_help("file with the key of that certificate"),
    CACERT.with_help("file with the authorities that servers' certificates are checked against"),
    text(
        "auth-jwt-token",
        "token to authenticate with, instead of a user and a password",
    ),
    USER.with_help("user[:password] to authenticate with; without a password it is asked for"),
    text("password", "the password, if --user holds none"),
    text("discovery-srv", "domain whose SRV records name the members").short('d'),
    text("discovery-srv-name", "service name to put into that query"),
];

/// Returns `--endpoints` without surrounding white space and quotes. Files with environment variables often contain quotes, which
/// not every program removes. Commands print their endpoints, so the password of a URL, which no client uses, is hidden.
pub fn endpoints(values: &ParsedFlags) -> Vec<String> {
    let quotes = |c: char| c.is_whitespace() || matches!(c, '"' | '\'');
    let cleaned = |text: &String| secret::hide(text.trim_matches(quotes)).into_owned();
    values.list("endpoints").iter().map(cleaned).collect()
}

/// The flags of `watch`, on the command line and in a line of its interactive mode.
pub static WATCH: [Flag; 5] = [
    switch("interactive", "read what to watch from standard input").short('i'),
    switch("prefix", "watch the keys that begin with <key>"),
    flag("rev", Int, "0", "begin with this revision"),
    switch("prev-kv", "also print what was there before"),
    switch(
        "progress-notify",
        "have the server say from time to time how far the watch has come",
    ),
];

/// The flags of `get`, on the command line and in a transaction.
pub static GET: &[Flag] = &[
    CONSISTENCY,
    text("order", "order of the results: ASCEND or DESCEND"),
    text(
        "sort-by",
        "what to sort by: CREATE, KEY, MODIFY, VALUE or VERSION",
    ),
    flag("limit", Int, "0", "at most so many results"),
    switch("prefix", "read the keys that begin with <key>"),
    switch("from-key", "read the keys from <key> on, in byte order"),
    flag("rev", Int, "0", "read as of this revision"),
    switch("keys-only", "read keys without values"),
    switch("count-only", "only count"),
    switch("print-value-only", "print values only (simple output)"),
    switch("kubernetes", "print the objects of Kubernetes as YAML"),
    switch("show-secrets", "with --kubernetes, do not mask Secrets"),
    flag(
        "min-create-rev",
        Int,
        "0",
        "only keys created at this revision or later",
    ),
    flag(
        "max-create-rev",
        Int,
        "0",
        "only keys created at this revision or earlier",
    ),
    flag(
        "min-mod-rev",
        Int,
        "0",
        "only keys changed at this revision or later",
    ),
    flag(
        "max-mod-rev",
        Int,
        "0",
        "only keys changed at this revision or earlier",
    ),
    switch("stream", "receive the result in pieces (RangeStream)"),
];

/// The flags of `put`, on the command line and in a transaction.
pub static PUT: &[Flag] = &[
    flag(
        "lease",
        Text,
        "0",
        "ID (hexadecimal) of the lease to attach the key to",
    ),
    switch("prev-kv", "also print what was there before"),
    switch("ignore-value", "keep the value the key has"),
    switch("ignore-lease", "keep the lease the key has"),
];

/// The flags of `del`, on the command line and in a transaction.
pub static DEL: &[Flag] = &[
    switch("prefix", "delete the keys that begin with <key>"),
    switch("prev-kv", "also print what was deleted"),
    switch("from-key", "delete the keys from <key> on, in byte order"),
    switch(
        "range",
        "a range is meant: do not warn and wait when <range_end> is given",
    ),
];

/// Whether a read goes through the quorum.
pub const CONSISTENCY: Flag = flag(
    "consistency",
    Text,
    "l",
    "l for linearizable, s for serializable",
);
