//! The flags that are also read outside the command line: from variables, contexts or standard input.

use ferrite_cli::flags::Kind::{Int, Text};
use ferrite_cli::flags::{Flag, flag, switch, text};
pub use ferrite_client::flags::{GLOBAL, endpoints};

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
