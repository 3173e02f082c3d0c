//! The tree of commands: one table for parsing, abbreviations, suggestions and help.

use ferrite_cli::flags::{Flag, Kind, flag};

/// Headings that group the commands in the help.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Group {
    /// Commands on keys and values.
    KeyValue,
    /// Commands on members, endpoints and storage.
    Maintenance,
    /// Locks and elections.
    Concurrency,
    /// Users and roles.
    Authentication,
    /// All other commands.
    Utility,
}

impl Group {
    /// All groups, in the order of help.
    pub const ALL: [Self; 5] = [
        Self::KeyValue,
        Self::Maintenance,
        Self::Concurrency,
        Self::Authentication,
        Self::Utility,
    ];

    /// The text of the heading.
    pub fn title(self) -> &'static str {
        match self {
            Self::KeyValue => "Key-value commands",
            Self::Maintenance => "Cluster maintenance commands",
            Self::Concurrency => "Concurrency commands",
            Self::Authentication => "Authentication commands",
            Self::Utility => "Utility commands",
        }
    }
}

/// What a command does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// A command that only has subcommands.
    Help,
    /// Prints help about a topic.
    HelpTopic,
    /// Prints the global flags.
    Options,
    /// Prints versions.
    Version,
    Put,
    Get,
    Del,
    Txn,
    Compaction,
    MemberAdd,
    MemberRemove,
    MemberUpdate,
    MemberList,
    MemberPromote,
    MemberLeave,
    MemberAdmit,
    ClusterInit,
    ClusterResize,
    EndpointHealth,
    EndpointStatus,
    EndpointHashKv,
    MoveLeader,
    AlarmList,
    AlarmDisarm,
    Defrag,
    SnapshotSave,
    LeaseGrant,
    LeaseRevoke,
    LeaseTimeToLive,
    LeaseList,
    LeaseKeepAlive,
    Watch,
    AuthEnable,
    AuthDisable,
    AuthStatus,
    UserAdd,
    UserDelete,
    UserGet,
    UserList,
    UserPasswd,
    UserGrantRole,
    UserRevokeRole,
    RoleAdd,
    RoleDelete,
    RoleGet,
    RoleList,
    RoleGrantPermission,
    RoleRevokePermission,
    DowngradeValidate,
    DowngradeEnable,
    DowngradeCancel,
    Lock,
    Elect,
    CheckPerf,
    CheckDatascale,
    MakeMirror,
    Du,
    Top,
    Drill,
    Console,
    /// Runs a cluster in this terminal.
    Playground,
    Completion,
    ContextAdd,
    ContextUse,
    ContextList,
    ContextShow,
    ContextRemove,
}

/// One command.
#[derive(Debug)]
pub struct Command {
    /// Its name.
    pub name: &'static str,
    /// The heading in the help; not used for subcommands.
    pub group: Group,
    /// The arguments in the usage line, after the name.
    pub usage: &'static str,
    /// One line of help.
    pub help: &'static str,
    /// More help, for the command's own page.
    pub long_help: &'static str,
    /// The flags of this command.
    pub flags: &'static [Flag],
    /// The flags of this command and all its subcommands.
    pub inherited_flags: &'static [Flag],
    /// Subcommands.
    pub children: &'static [Command],
    /// What it does.
    pub action: Action,
}

const fn switch(name: &'static str, help: &'static str) -> Flag {
    flag(name, Kind::Bool, "false", help)
}

const fn short(mut flag: Flag, short: char) -> Flag {
    flag.short = Some(short);
    flag
}

const fn leaf(
    name: &'static str,
    group: Group,
    usage: &'static str,
    help: &'static str,
    flags: &'static [Flag],
    action: Action,
) -> Command {
    Command {
        name,
        group,
        usage,
        help,
        long_help: "",
        flags,
        inherited_flags: &[],
        children: &[],
        action,
    }
}

const fn parent(
    name: &'static str,
    help: &'static str,
    shared: &'static [Flag],
    children: &'static [Command],
) -> Command {
    Command {
        name,
        group: Group::Maintenance,
        usage: "<subcommand>",
        help,
        long_help: "",
        flags: &[],
        inherited_flags: shared,
        children,
        action: Action::Help,
    }
}

const fn in_group(group: Group, mut command: Command) -> Command {
    command.group = group;
    command
}

const fn with_more(mut command: Command, more: &'static str) -> Command {
    command.long_help = more;
    command
}

use Group::{Authentication, Concurrency, KeyValue, Maintenance, Utility};
use Kind::{Bool, Duration, Int, List, Text, Uint};

/// The flags of every command.
pub static GLOBAL: [Flag; 22] = [
    flag(
        "endpoints",
        List,
        "127.0.0.1:2379",
        "addresses of the members to talk to",
    ),
    flag(
        "context",
        Text,
        "",
        "name of the stored connection to use (see etcdctl context); an empty name means none",
    ),
    switch(
        "debug",
        "print the settings and every step of the connections to standard error",
    ),
    short(
        flag(
            "write-out",
            Text,
            "simple",
            "form of the output (fields, json, protobuf, simple, table)",
        ),
        'w',
    ),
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
    switch(
        "insecure-skip-tls-verify",
        "do not check the server's certificate (for tests)",
    ),
    flag("cert", Text, "", "file with this client's TLS certificate"),
    flag("key", Text, "", "file with the key of that certificate"),
    flag(
        "cacert",
        Text,
        "",
        "file with the authorities that servers' certificates are checked against",
    ),
    flag(
        "auth-jwt-token",
        Text,
        "",
        "token to authenticate with, instead of a user and a password",
    ),
    flag(
        "user",
        Text,
        "",
        "user[:password] to authenticate with; without a password it is asked for",
    ),
    flag("password", Text, "", "the password, if --user holds none"),
    short(
        flag(
            "discovery-srv",
            Text,
            "",
            "domain whose SRV records name the members",
        ),
        'd',
    ),
    flag(
        "discovery-srv-name",
        Text,
        "",
        "service name to put into that query",
    ),
];

static CLUSTER: [Flag; 1] = [switch(
    "cluster",
    "ask every member of the cluster, not only the endpoints given",
)];
static PEER_URLS: [Flag; 1] = [flag(
    "peer-urls",
    Text,
    "",
    "the member's peer URLs, with commas between",
)];

/// The flags of `watch`, on the command line and in a line of its interactive mode.
pub static WATCH: [Flag; 5] = [
    short(
        switch("interactive", "read what to watch from standard input"),
        'i',
    ),
    switch("prefix", "watch the keys that begin with <key>"),
    flag("rev", Int, "0", "begin with this revision"),
    switch("prev-kv", "also print what was there before"),
    switch(
        "progress-notify",
        "have the server say from time to time how far the watch has come",
    ),
];

static PERMISSION: [Flag; 2] = [
    switch("prefix", "the keys that begin with <key>"),
    switch("from-key", "the keys from <key> on, in byte order"),
];

static DETAIL: [Flag; 1] = [switch("detail", "print what the user's roles permit")];

const fn load_flags(prefix: &'static str) -> [Flag; 4] {
    [
        flag(
            "load",
            Text,
            "s",
            "size of the load: s(mall), m(edium), l(arge) or xl(xLarge)",
        ),
        flag("prefix", Text, prefix, "what the keys begin with"),
        switch("auto-compact", "compact afterwards"),
        switch("auto-defrag", "defragment the endpoints afterwards"),
    ]
}

static PERF: [Flag; 5] = {
    let [load, prefix, compact, defrag] = load_flags("/etcdctl-check-perf/");
    let time = flag("duration", Duration, "1m0s", "how long the load lasts");
    [load, prefix, compact, defrag, time]
};
static DATASCALE: [Flag; 4] = load_flags("/etcdctl-check-datascale/");

/// All commands.
pub static COMMANDS: [Command; 32] = [
    leaf(
        "get",
        KeyValue,
        "[options] <key> [range_end]",
        "Reads a key, or the keys of a range",
        &[
            flag(
                "consistency",
                Text,
                "l",
                "l for linearizable, s for serializable",
            ),
            flag("order", Text, "", "order of the results: ASCEND or DESCEND"),
            flag(
                "sort-by",
                Text,
                "",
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
        ],
        Action::Get,
    ),
    with_more(
        leaf(
            "put",
            KeyValue,
            "[options] <key> <value> (<value> can also be given from stdin)",
            "Writes a key",
            &[
                flag(
                    "lease",
                    Text,
                    "0",
                    "ID (hexadecimal) of the lease to attach the key to",
                ),
                switch("prev-kv", "also print what was there before"),
                switch("ignore-value", "keep the value the key has"),
                switch("ignore-lease", "keep the lease the key has"),
            ],
            Action::Put,
        ),
        "Without <value> the value is read from standard input, to its end.\nA value that begins with a dash goes after two dashes: put <key> -- <value>",
    ),
    leaf(
        "del",
        KeyValue,
        "[options] <key> [range_end]",
        "Deletes a key, or the keys of the range [key, range_end)",
        &[
            switch("prefix", "delete the keys that begin with <key>"),
            switch("prev-kv", "also print what was deleted"),
            switch("from-key", "delete the keys from <key> on, in byte order"),
            switch(
                "range",
                "a range is meant: do not warn and wait when <range_end> is given",
            ),
        ],
        Action::Del,
    ),
    with_more(
        leaf(
            "txn",
            KeyValue,
            "[options]",
            "Runs several requests as one transaction",
            &[short(switch("interactive", "ask for each part"), 'i')],
            Action::Txn,
        ),
        "Standard input holds three parts, each ended by an empty line: comparisons, requests to run if\nall of them hold, requests to run if not. A comparison looks like this:  mod(\"key\") > \"0\"\nIts target is one of ver, c, m, val, lease (or version, create, mod, value); its operator one of\n= != < >. A request is a put, get or del command.",
    ),
    leaf(
        "compaction",
        KeyValue,
        "[options] <revision>",
        "Forgets the history before a revision",
        &[switch(
            "physical",
            "wait until the old revisions are gone from the database",
        )],
        Action::Compaction,
    ),
    parent(
        "alarm",
        "Alarms of the cluster",
        &[],
        &[
            leaf(
                "disarm",
                Maintenance,
                "",
                "Clears all alarms",
                &[],
                Action::AlarmDisarm,
            ),
            leaf(
                "list",
                Maintenance,
                "",
                "Lists the alarms",
                &[],
                Action::AlarmList,
            ),
        ],
    ),
    leaf(
        "defrag",
        Maintenance,
        "[options]",
        "Gives unused space in the members' databases back",
        &CLUSTER,
        Action::Defrag,
    ),
    parent(
        "endpoint",
        "What the members behind the endpoints say of themselves",
        &CLUSTER,
        &[
            leaf(
                "health",
                Maintenance,
                "",
                "Checks that each endpoint serves",
                &[],
                Action::EndpointHealth,
            ),
            leaf(
                "status",
                Maintenance,
                "",
                "Prints each endpoint's version, sizes and place in the cluster",
                &[],
                Action::EndpointStatus,
            ),
            leaf(
                "hashkv",
                Maintenance,
                "[options]",
                "Prints the hash of each endpoint's history",
                &[flag(
                    "rev",
                    Int,
                    "0",
                    "hash up to this revision (0 means the latest)",
                )],
                Action::EndpointHashKv,
            ),
        ],
    ),
    leaf(
        "move-leader",
        Maintenance,
        "<transferee-member-id>",
        "Hands the leadership to another member",
        &[],
        Action::MoveLeader,
    ),
    with_more(
        leaf(
            "watch",
            KeyValue,
            "[options] [key or prefix] [range_end] [--] [exec-command arg1 arg2 ...]",
            "Watches keys",
            &WATCH,
            Action::Watch,
        ),
        "A command after -- runs for each event, with ETCD_WATCH_REVISION, ETCD_WATCH_EVENT_TYPE,\nETCD_WATCH_KEY and ETCD_WATCH_VALUE set (the last three in quotes). The key and the end of the\nrange can also come from ETCDCTL_WATCH_KEY and ETCDCTL_WATCH_RANGE_END.\n\nWith -i each line of standard input is a watch of its own, or \"progress\":\n  watch [options] <key or prefix> [range_end] [--] [exec-command arg1 arg2 ...]",
    ),
    leaf(
        "version",
        Utility,
        "",
        "Prints the version of etcdctl",
        &[],
        Action::Version,
    ),
    in_group(
        KeyValue,
        parent(
            "lease",
            "Leases",
            &[],
            &[
                leaf(
                    "grant",
                    KeyValue,
                    "<ttl>",
                    "Makes a lease that lives for this many seconds",
                    &[],
                    Action::LeaseGrant,
                ),
                leaf(
                    "revoke",
                    KeyValue,
                    "<leaseID>",
                    "Ends a lease and deletes its keys",
                    &[],
                    Action::LeaseRevoke,
                ),
                leaf(
                    "timetolive",
                    KeyValue,
                    "<leaseID> [options]",
                    "Prints how long a lease will live",
                    &[switch("keys", "print the keys attached to it too")],
                    Action::LeaseTimeToLive,
                ),
                leaf(
                    "list",
                    KeyValue,
                    "",
                    "Lists the leases",
                    &[],
                    Action::LeaseList,
                ),
                leaf(
                    "keep-alive",
                    KeyValue,
                    "[options] <leaseID>",
                    "Renews a lease until it is gone",
                    &[switch("once", "renew it once and end")],
                    Action::LeaseKeepAlive,
                ),
            ],
        ),
    ),
    parent(
        "member",
        "Members of the cluster",
        &[],
        &[
            leaf(
                "add",
                Maintenance,
                "<memberName> [options]",
                "Adds a member",
                &[
                    flag(
                        "peer-urls",
                        Text,
                        "",
                        "the new member's peer URLs, with commas between",
                    ),
                    switch("learner", "add it without a vote"),
                ],
                Action::MemberAdd,
            ),
            leaf(
                "remove",
                Maintenance,
                "<memberID>",
                "Removes a member",
                &[],
                Action::MemberRemove,
            ),
            leaf(
                "update",
                Maintenance,
                "<memberID> [options]",
                "Changes a member's peer URLs",
                &PEER_URLS,
                Action::MemberUpdate,
            ),
            leaf(
                "list",
                Maintenance,
                "[options]",
                "Lists the members",
                &[flag(
                    "consistency",
                    Text,
                    "l",
                    "l for linearizable, s for serializable",
                )],
                Action::MemberList,
            ),
            leaf(
                "promote",
                Maintenance,
                "<memberID>",
                "Gives a learner a vote",
                &[],
                Action::MemberPromote,
            ),
            with_more(
                leaf(
                    "leave",
                    Maintenance,
                    "<memberName or ID>",
                    "Takes a member out of a cluster with --join, if the others are a healthy quorum",
                    &[],
                    Action::MemberLeave,
                ),
                "A leader first hands over its leadership. The member keeps running, and stays outside until\n\"member admit\". The size stays, so a spare takes its place. The default time limit is 20s.",
            ),
            with_more(
                leaf(
                    "admit",
                    Maintenance,
                    "<memberName or ID>",
                    "Lets a member that has left or was removed join again",
                    &[],
                    Action::MemberAdmit,
                ),
                "The member needs --join. If the cluster is full, it waits as a spare. The default time limit is 20s.",
            ),
        ],
    ),
    parent(
        "cluster",
        "Forms and resizes a cluster whose members have --join",
        &[],
        &[
            with_more(
                leaf(
                    "init",
                    Maintenance,
                    "",
                    "Forms a cluster of empty members that wait for it",
                    &[],
                    Action::ClusterInit,
                ),
                "The order goes to the first endpoint that answers. It is refused if a member in reach has data, and\nharmless when repeated. With --listen-client-http-urls, the endpoint must be that URL. The default\ntime limit is 30s.",
            ),
            with_more(
                leaf(
                    "resize",
                    Maintenance,
                    "<voters>",
                    "Sets how many voters are admitted",
                    &[],
                    Action::ClusterResize,
                ),
                "The size is 1 to 9, and overrides --cluster-size. It removes no voter: \"member leave\" does. The\ndefault time limit is 20s.",
            ),
        ],
    ),
    parent(
        "snapshot",
        "Snapshots of a member's database",
        &[],
        &[leaf(
            "save",
            Maintenance,
            "<filename>",
            "Saves the database of the one endpoint given to a file",
            &[],
            Action::SnapshotSave,
        )],
    ),
    with_more(
        leaf(
            "make-mirror",
            Utility,
            "[options] <destination>",
            "Copies keys to another cluster as they change",
            &[
                flag("prefix", Text, "", "copy the keys that begin with this"),
                flag(
                    "rev",
                    Int,
                    "0",
                    "do not copy what is there, but what changes from this revision on",
                ),
                flag(
                    "max-txn-ops",
                    Uint,
                    "128",
                    "at most so many changes in a transaction",
                ),
                flag(
                    "dest-prefix",
                    Text,
                    "",
                    "what keys begin with there, in place of --prefix",
                ),
                switch("no-dest-prefix", "leave --prefix out there"),
                flag(
                    "dest-cert",
                    Text,
                    "",
                    "file with the TLS certificate to show there",
                ),
                flag(
                    "dest-key",
                    Text,
                    "",
                    "file with the key of that certificate",
                ),
                flag(
                    "dest-cacert",
                    Text,
                    "",
                    "file with the authorities to check the destination against",
                ),
                flag(
                    "dest-insecure-transport",
                    Bool,
                    "true",
                    "do without TLS there",
                ),
                flag(
                    "dest-user",
                    Text,
                    "",
                    "user[:password] to authenticate with there; without a password it is asked for",
                ),
                flag(
                    "dest-password",
                    Text,
                    "",
                    "the password, if --dest-user holds none",
                ),
            ],
            Action::MakeMirror,
        ),
        "Every 30 seconds it prints how many keys have been written. A destination that is away is\nwaited for. Leases are not copied.",
    ),
    with_more(
        leaf(
            "lock",
            Concurrency,
            "<lockname> [exec-command arg1 arg2 ...]",
            "Takes a lock, and holds it while a command runs or until Ctrl-C",
            &[flag(
                "ttl",
                Int,
                "10",
                "seconds after which the lock falls if this client is gone",
            )],
            Action::Lock,
        ),
        "The command finds ETCD_LOCK_KEY and ETCD_LOCK_REV set; its exit code is etcdctl's.",
    ),
    leaf(
        "elect",
        Concurrency,
        "<election-name> [proposal]",
        "Stands in an election, or listens (-l) to who is elected",
        &[short(
            switch("listen", "do not stand, only print who is elected"),
            'l',
        )],
        Action::Elect,
    ),
    in_group(
        Authentication,
        parent(
            "auth",
            "Turns authentication on and off",
            &[],
            &[
                leaf(
                    "enable",
                    Authentication,
                    "",
                    "Turns authentication on; a user root has to be there",
                    &[],
                    Action::AuthEnable,
                ),
                leaf(
                    "disable",
                    Authentication,
                    "",
                    "Turns authentication off",
                    &[],
                    Action::AuthDisable,
                ),
                leaf(
                    "status",
                    Authentication,
                    "",
                    "Says whether authentication is on",
                    &[],
                    Action::AuthStatus,
                ),
            ],
        ),
    ),
    in_group(
        Authentication,
        parent(
            "user",
            "Users",
            &[],
            &[
                leaf(
                    "add",
                    Authentication,
                    "<user name or user:password> [options]",
                    "Adds a user",
                    &[
                        flag(
                            "interactive",
                            Bool,
                            "true",
                            "ask for the password; else it is read from standard input in silence",
                        ),
                        flag("new-user-password", Text, "", "the password"),
                        switch(
                            "no-password",
                            "no password: the user is known by a certificate",
                        ),
                    ],
                    Action::UserAdd,
                ),
                leaf(
                    "delete",
                    Authentication,
                    "<user name>",
                    "Deletes a user",
                    &[],
                    Action::UserDelete,
                ),
                leaf(
                    "get",
                    Authentication,
                    "<user name> [options]",
                    "Prints a user's roles",
                    &DETAIL,
                    Action::UserGet,
                ),
                leaf(
                    "list",
                    Authentication,
                    "",
                    "Lists the users",
                    &[],
                    Action::UserList,
                ),
                leaf(
                    "passwd",
                    Authentication,
                    "<user name> [options]",
                    "Changes a user's password",
                    &[flag(
                        "interactive",
                        Bool,
                        "true",
                        "ask for the password; else it is read from standard input in silence",
                    )],
                    Action::UserPasswd,
                ),
                leaf(
                    "grant-role",
                    Authentication,
                    "<user name> <role name>",
                    "Gives a role to a user",
                    &[],
                    Action::UserGrantRole,
                ),
                leaf(
                    "revoke-role",
                    Authentication,
                    "<user name> <role name>",
                    "Takes a role from a user",
                    &[],
                    Action::UserRevokeRole,
                ),
            ],
        ),
    ),
    in_group(
        Authentication,
        parent(
            "role",
            "Roles",
            &[],
            &[
                leaf(
                    "add",
                    Authentication,
                    "<role name>",
                    "Adds a role",
                    &[],
                    Action::RoleAdd,
                ),
                leaf(
                    "delete",
                    Authentication,
                    "<role name>",
                    "Deletes a role",
                    &[],
                    Action::RoleDelete,
                ),
                leaf(
                    "get",
                    Authentication,
                    "<role name>",
                    "Prints what a role permits",
                    &[],
                    Action::RoleGet,
                ),
                leaf(
                    "list",
                    Authentication,
                    "",
                    "Lists the roles",
                    &[],
                    Action::RoleList,
                ),
                with_more(
                    leaf(
                        "grant-permission",
                        Authentication,
                        "[options] <role name> <permission type> <key> [endkey]",
                        "Permits a role to use keys",
                        &PERMISSION,
                        Action::RoleGrantPermission,
                    ),
                    "The permission type is read, write or readwrite.",
                ),
                leaf(
                    "revoke-permission",
                    Authentication,
                    "<role name> <key> [endkey]",
                    "Takes a permission back",
                    &PERMISSION,
                    Action::RoleRevokePermission,
                ),
            ],
        ),
    ),
    in_group(
        Utility,
        parent(
            "check",
            "Checks of performance",
            &[],
            &[
                leaf(
                    "perf",
                    Utility,
                    "[options]",
                    "Writes at a given pace and judges throughput and delays",
                    &PERF,
                    Action::CheckPerf,
                ),
                leaf(
                    "datascale",
                    Utility,
                    "[options]",
                    "Measures the memory that a member takes for many keys",
                    &DATASCALE,
                    Action::CheckDatascale,
                ),
            ],
        ),
    ),
    with_more(
        leaf(
            "du",
            Maintenance,
            "[options] [prefix]",
            "Lists what fills the database, by prefix, the largest first",
            &ferrite_cli::usage::FLAGS,
            Action::Du,
        ),
        "LIVE is the size of the current values with their keys. HISTORY is that of older versions and deletions,\nwhich a compaction removes. With authentication the command needs the role root. A member of etcd does not\ntell its history, and has to send all values under the prefix.",
    ),
    with_more(
        leaf(
            "top",
            Utility,
            "[options]",
            "Shows the members live: who leads, rates, sizes, what is wrong, and who causes the load",
            &[
                flag(
                    "cluster",
                    Bool,
                    "true",
                    "ask every member of the cluster; false asks the endpoints given",
                ),
                flag("interval", Duration, "2s", "how often to look"),
                switch(
                    "once",
                    "print one look and end; rates are those of one interval",
                ),
                flag(
                    "rows",
                    Uint,
                    "5",
                    "lines for each of clients, prefixes, keys and slow requests; 0 leaves them out",
                ),
                flag(
                    "window",
                    Text,
                    "minute",
                    "the time that these lines cover: minute or hour",
                ),
            ],
            Action::Top,
        ),
        "READ is how long a read through the quorum took just now. REQ/S, FSYNC P99 and MEMORY come from a\nmember's /metrics, where those can be had. Without a terminal every look is printed;\n-w json prints an object for each.\n\nMembers of Ferrite also tell who loads them; with authentication only to the role root. On a terminal,\nc, p, k and s show only clients, prefixes, keys or slow requests, a shows all, and w changes the window.",
    ),
    with_more(
        leaf(
            "console",
            Utility,
            "[options]",
            "Opens a page in the browser that shows members, keys, events, leases and users",
            &[
                switch("write", "let the page create, change and delete keys"),
                flag(
                    "listen",
                    Text,
                    "127.0.0.1:0",
                    "IP address and port to serve the page at; port 0 is any free one",
                ),
                flag("open", Bool, "true", "open the browser, if there is one"),
            ],
            Action::Console,
        ),
        "The page is served by this command, not by the members, until Ctrl-C. Its address has a token in it\nthat works once; when it is used, the next address is printed. Nobody else gets an answer.",
    ),
    with_more(
        leaf(
            "playground",
            Utility,
            "[options]",
            "Runs a cluster of three members in this terminal, to try things out",
            &[
                flag(
                    "data-dir",
                    Text,
                    "",
                    "keep the data in this directory; without it they are deleted at the end",
                ),
                switch("fresh", "delete the members' data in --data-dir first"),
                flag(
                    "base-port",
                    Text,
                    "",
                    "the first of six ports; without it 2379 and its like, or free ones",
                ),
                flag(
                    "program",
                    Text,
                    "",
                    "the server to run; without it the program etcd beside etcdctl, or in $PATH",
                ),
                switch(
                    "witness",
                    "run the third member as a witness, which votes and has no data",
                ),
                switch("raw", "show log lines as the members write them"),
            ],
            Action::Playground,
        ),
        "It shows how to use the cluster from another terminal. 1, 2 and 3 stop and start a member, k1, k2 and\nk3 kill it, + adds a member, - removes the last one with its data, l shows the log, and q ends all.",
    ),
    with_more(
        leaf(
            "drill",
            Utility,
            "--local|--pids <pid,...>|--containers <name,...> [options]",
            "Stops and kills members, and says for how long writes and reads were refused",
            &[
                switch(
                    "local",
                    "the members are processes of this machine, found by their names and URLs",
                ),
                flag(
                    "pids",
                    List,
                    "",
                    "the members are these processes of this machine",
                ),
                flag(
                    "containers",
                    List,
                    "",
                    "the members are these containers of Docker",
                ),
                flag(
                    "steps",
                    List,
                    "follower-stop,leader-stop,follower-kill,leader-kill",
                    "what to do, in this order",
                ),
                flag(
                    "away",
                    Duration,
                    "2s",
                    "how long a member stays away at least",
                ),
                flag(
                    "max-refused",
                    Duration,
                    "0s",
                    "fail if writes are refused for longer in a step; 0 only says how long",
                ),
                flag(
                    "prefix",
                    Text,
                    "etcdctl-drill/",
                    "what the keys that it writes begin with",
                ),
                switch("keep", "leave those keys there"),
                switch("yes", "do not ask before anything is stopped"),
            ],
            Action::Drill,
        ),
        "Members are told to end (SIGTERM, docker stop) or killed, one at a time, and started again as they were\nstarted before. Meanwhile writes and reads go on, fifty of each a second, through all members. At the end\nevery acknowledged write is looked for on every member. The exit code is 1 if one is lost.",
    ),
    in_group(
        Utility,
        parent(
            "context",
            "Stores connections by name, so that commands need no flags for them",
            &[],
            &[
                with_more(
                    leaf(
                        "add",
                        Utility,
                        "<name> [options]",
                        "Stores the global options of this command line under a name",
                        &[],
                        Action::ContextAdd,
                    ),
                    "Only you can read the file with the contexts. A password in --user or --password is stored in clear\ntext; without one, etcdctl asks for it.",
                ),
                leaf(
                    "use",
                    Utility,
                    "[name]",
                    "Selects the context of all commands without --context; without a name, none",
                    &[],
                    Action::ContextUse,
                ),
                leaf(
                    "list",
                    Utility,
                    "",
                    "Lists the contexts; a star marks the selected one",
                    &[],
                    Action::ContextList,
                ),
                leaf(
                    "show",
                    Utility,
                    "<name>",
                    "Prints what a context stores, without secrets",
                    &[],
                    Action::ContextShow,
                ),
                leaf(
                    "remove",
                    Utility,
                    "<name>",
                    "Removes a context",
                    &[],
                    Action::ContextRemove,
                ),
            ],
        ),
    ),
    leaf(
        "completion",
        Utility,
        "[bash|zsh|fish|powershell]",
        "Prints a completion script for a shell",
        &[],
        Action::Completion,
    ),
    parent(
        "downgrade",
        "Prepares a downgrade of the cluster",
        &[],
        &[
            leaf(
                "validate",
                Maintenance,
                "<TARGET_VERSION>",
                "Checks that a downgrade is possible",
                &[],
                Action::DowngradeValidate,
            ),
            leaf(
                "enable",
                Maintenance,
                "<TARGET_VERSION>",
                "Begins a downgrade",
                &[],
                Action::DowngradeEnable,
            ),
            leaf(
                "cancel",
                Maintenance,
                "",
                "Calls the downgrade off",
                &[],
                Action::DowngradeCancel,
            ),
        ],
    ),
    leaf(
        "options",
        Utility,
        "",
        "Prints the flags that every command takes",
        &[],
        Action::Options,
    ),
    leaf(
        "help",
        Utility,
        "[command]",
        "Prints help about a command",
        &[],
        Action::HelpTopic,
    ),
];

/// Top-level commands that etcd's etcdctl does not have.
const NOT_IN_ETCD: [&str; 9] = [
    "admit",
    "cluster",
    "console",
    "context",
    "drill",
    "du",
    "leave",
    "playground",
    "top",
];

/// Finds a command by its name or by an unambiguous prefix of it. A prefix that is unambiguous among etcd's commands
/// stands for etcd's command, because scripts use it.
pub fn find(commands: &'static [Command], name: &str) -> Option<&'static Command> {
    if let Some(command) = commands.iter().find(|c| c.name == name) {
        return Some(command);
    }
    let (own, etcds): (Vec<_>, Vec<_>) = commands
        .iter()
        .filter(|c| c.name.starts_with(name))
        .partition(|c| NOT_IN_ETCD.contains(&c.name));
    match (&etcds[..], &own[..]) {
        ([command], _) | ([], [command]) => Some(command),
        _ => None,
    }
}

/// Returns the replacement for a subcommand or flag `word` that older versions of `command` had.
pub fn moved(command: &str, word: &str) -> Option<&'static str> {
    Some(match (command, word) {
        ("etcdctl defrag", "data-dir") => "etcdutl defrag --data-dir <folder>",
        ("etcdctl snapshot", "restore") => "etcdutl snapshot restore <file> --data-dir <folder>",
        ("etcdctl snapshot", "status") => "etcdutl snapshot status <file>",
        ("etcdctl", "migrate") => "etcdutl migrate",
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use ferrite_cli::flags::ParsedFlags;

    #[test]
    fn a_unique_prefix_selects_a_command() {
        let name = |typed| find(&COMMANDS, typed).map(|c| c.name);
        assert_eq!(name("compact"), Some("compaction"));
        assert_eq!(name("snap"), Some("snapshot"));
        assert_eq!(name("e"), None);
        assert_eq!(name("en"), Some("endpoint"));
        assert_eq!(name("pot"), None);
        assert_eq!(name("t"), Some("txn"));
        assert_eq!(name("to"), Some("top"));
        assert_eq!(name("con"), None);
        let member = find(&COMMANDS, "member").expect("a command").children;
        for (typed, meant) in [("ad", "add"), ("l", "list"), ("le", "leave")] {
            assert_eq!(find(member, typed).map(|c| c.name), Some(meant));
        }
    }

    #[test]
    fn every_flag_default_parses() {
        fn walk(commands: &'static [Command]) {
            for command in commands {
                for flag in command.flags.iter().chain(command.inherited_flags) {
                    assert!(
                        ParsedFlags::new(vec![flag]).get(flag.name).is_some(),
                        "{}",
                        flag.name
                    );
                }
                walk(command.children);
            }
        }
        walk(&COMMANDS);
        for flag in &GLOBAL {
            assert!(
                ParsedFlags::new(vec![flag]).get(flag.name).is_some(),
                "{}",
                flag.name
            );
        }
    }
}
