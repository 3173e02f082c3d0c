//! The tree of commands: one table for parsing, abbreviations, suggestions, help, examples, completion and dispatch.

use std::pin::Pin;

use ferrite_cli::command::{Action, Command};
use ferrite_cli::flags::Kind::{Bool, Duration, Int, List, Text, Uint};
use ferrite_cli::flags::{Flag, flag, switch, text};
use ferrite_cli::program::{Invocation, Program};

use crate::cmd::{
    auth, check, complete, console, context, downgrade, drill, du, elect, endpoint, export,
    history, init, kv, lease, lock, maintenance, member, mirror, orders, playground, role, secret,
    snapshot, top, txn, user, watch,
};
use crate::exit::Failure;
use crate::flags::{CONSISTENCY, DEL, GET, GLOBAL, PUT, WATCH};
use crate::help::{self, AUTHENTICATION, CONCURRENCY, KEY_VALUE, MAINTENANCE, UTILITY};

/// Runs a command.
pub type Run = fn(&Invocation) -> Pin<Box<dyn Future<Output = Result<(), Failure>> + '_>>;

/// Converts an `async fn` to a [`Run`].
macro_rules! run {
    ($function:path) => {
        |call| Box::pin($function(call))
    };
}

/// The commands of version 3.
pub static ETCDCTL: Program<Run> = Program {
    name: "etcdctl",
    flags: &GLOBAL,
    commands: COMMANDS,
    moved: &[
        (
            "etcdctl defrag",
            "data-dir",
            "etcdutl defrag --data-dir <folder>",
        ),
        (
            "etcdctl snapshot",
            "restore",
            "etcdutl snapshot restore <file> --data-dir <folder>",
        ),
        (
            "etcdctl snapshot",
            "status",
            "etcdutl snapshot status <file>",
        ),
        ("etcdctl", "migrate", "etcdutl migrate"),
    ],
    suggests_subcommands: true,
    help: help::page,
    complete: complete::complete,
};

const ASKS_PASSWORD: Flag = flag(
    "interactive",
    Bool,
    "true",
    "ask for the password; otherwise it is the first line of standard input",
);

static ALL_MEMBERS: [Flag; 1] = [switch(
    "cluster",
    "ask every member of the cluster, not only the endpoints given",
)];

const NAMES_MEMBERS: &str = "this command accepts no arguments; name members with --endpoints";

static PERMISSION: [Flag; 2] = [
    switch("prefix", "the keys that begin with <key>"),
    switch("from-key", "the keys from <key> on, in byte order"),
];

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

/// Fixes the type of `run`, so that functions and closures convert to it.
const fn command(name: &'static str, run: Run, help: &'static str) -> Command<Run> {
    Command::new(name, run, help)
}

static COMMANDS: &[Command<Run>] = &[
    command("get", run!(kv::get), "Reads a key, or the keys of a range")
        .operands("[options] <key> [range_end]")
        .heading(KEY_VALUE)
        .flags(GET)
        .examples(&[
            ("The value of a key", "etcdctl get foo --print-value-only"),
            (
                "All keys under a prefix, without values",
                "etcdctl get --prefix --keys-only app/",
            ),
            ("Everything, as JSON", "etcdctl get '' --prefix -w json"),
            ("As it was at a revision", "etcdctl get foo --rev=42"),
            (
                "An object of Kubernetes",
                "etcdctl get --kubernetes /registry/pods/default/web",
            ),
            (
                "How many keys there are",
                "etcdctl get '' --prefix --count-only -w fields",
            ),
        ]),
    command("put", run!(kv::put), "Writes a key")
        .operands("[options] <key> <value> (<value> can also be given from stdin)")
        .heading(KEY_VALUE)
        .long_help("Without <value> the value is read from standard input, to its end.\nA value that begins with a dash goes after two dashes: put <key> -- <value>")
        .flags(PUT)
        .examples(&[
            ("Write a key", "etcdctl put foo bar"),
            ("A value from a file", "etcdctl put config < app.yaml"),
            ("A value that begins with a dash", "etcdctl put foo -- -1"),
            (
                "A key that goes with a lease",
                "etcdctl put foo bar --lease=1234abcd",
            ),
        ]),
    command(
        "del",
        run!(kv::del),
        "Deletes a key, or the keys of the range [key, range_end)",
    )
    .operands("[options] <key> [range_end]")
    .heading(KEY_VALUE)
    .flags(DEL)
    .examples(&[
        (
            "Delete a key, and print what it was",
            "etcdctl del foo --prev-kv",
        ),
        (
            "Delete all keys under a prefix",
            "etcdctl del --prefix app/",
        ),
        (
            "Delete the keys from a to c, without c",
            "etcdctl del --range a c",
        ),
    ]),
    command(
        "txn",
        run!(txn::run),
        "Runs several requests as one transaction",
    )
    .usage("[options]")
    .heading(KEY_VALUE)
    .long_help("Standard input holds three parts, with an empty line between them: comparisons, requests to run if\nall of them hold, requests to run if not. A comparison looks like this:  mod(\"key\") > \"0\"\nIts target is one of ver, c, m, val, lease (or version, create, mod, value); its operator one of\n= != < >. A request is a put, get or del command.")
    .flags(&[switch("interactive", "ask for each part").short('i')])
    .refusal("txn command does not accept argument")
    .examples(&[
        ("Asked for line by line", "etcdctl txn -i"),
        (
            "Write a key only if it is not there",
            "printf 'create(\"foo\") = \"0\"\\n\\nput foo bar\\n\\nget foo\\n\\n' | etcdctl txn",
        ),
    ]),
    command(
        "compaction",
        run!(kv::compaction),
        "Forgets the history before a revision",
    )
    .operands("[options] <revision>")
    .heading(KEY_VALUE)
    .flags(&[switch(
        "physical",
        "wait until the old revisions are gone from the database",
    )])
    .examples(&[
        (
            "Forget what was before a revision",
            "etcdctl compaction 1000",
        ),
        (
            "... and wait until it is gone from the database",
            "etcdctl compaction --physical 1000",
        ),
    ]),
    Command::group("alarm", ALARM, "Alarms of the cluster").heading(MAINTENANCE),
    command(
        "defrag",
        run!(maintenance::defrag),
        "Gives unused space in the members' databases back",
    )
    .usage("[options]")
    .heading(MAINTENANCE)
    .flags(&ALL_MEMBERS)
    .refusal(NAMES_MEMBERS)
    .examples(&[(
        "Give the free space of every member back",
        "etcdctl defrag --cluster --command-timeout=60s",
    )]),
    Command::group(
        "endpoint",
        ENDPOINT,
        "What the members behind the endpoints say of themselves",
    )
    .heading(MAINTENANCE)
    .flags(&ALL_MEMBERS),
    command(
        "move-leader",
        run!(maintenance::move_leader),
        "Hands the leadership to another member",
    )
    .operands("<transferee-member-id>")
    .heading(MAINTENANCE)
    .examples(&[(
        "Before its machine is taken down; the endpoint is the leader's",
        "etcdctl --endpoints etcd-00:2379 move-leader 8211f1d0f64f3269",
    )]),
    command("watch", run!(watch::run), "Watches keys")
        .operands("[options] [key or prefix] [range_end] [--] [exec-command arg1 arg2 ...]")
        .heading(KEY_VALUE)
        .long_help("A command after -- runs for each event, with ETCD_WATCH_REVISION, ETCD_WATCH_EVENT_TYPE,\nETCD_WATCH_KEY and ETCD_WATCH_VALUE set (the last three in quotes). The key and the end of the\nrange can also come from ETCDCTL_WATCH_KEY and ETCDCTL_WATCH_RANGE_END.\n\nWith -i each line of standard input is a watch of its own, or \"progress\":\n  watch [options] <key or prefix> [range_end] [--] [exec-command arg1 arg2 ...]")
        .flags(&WATCH)
        .examples(&[
            ("Print every change of a key", "etcdctl watch foo"),
            (
                "All keys under a prefix from a revision on, with what was there before",
                "etcdctl watch --prefix foo --rev 7 --prev-kv",
            ),
            (
                "Run a command for each event",
                "etcdctl watch foo -- sh -c 'echo $ETCD_WATCH_EVENT_TYPE $ETCD_WATCH_VALUE'",
            ),
        ]),
    Command::with_action("version", "Prints the version of etcdctl", Action::Version)
        .heading(UTILITY)
        .examples(&[("Of this program", "etcdctl version")]),
    Command::group("lease", LEASE, "Leases").heading(KEY_VALUE),
    Command::group("member", MEMBER, "Members of the cluster").heading(MAINTENANCE),
    Command::group(
        "cluster",
        CLUSTER,
        "Makes the secret of a cluster, and forms or resizes one with --join",
    )
    .heading(MAINTENANCE)
    .extension(),
    Command::group("cert", CERT, "Certificates from the cluster secret").heading(AUTHENTICATION).extension(),
    Command::group("snapshot", SNAPSHOT, "Snapshots of a member's database").heading(MAINTENANCE),
    command(
        "make-mirror",
        run!(mirror::run),
        "Copies keys to another cluster as they change",
    )
    .operands("[options] <destination>")
    .heading(UTILITY)
    .long_help("Every 30 seconds it prints how many keys have been written. A destination that is away is\nwaited for. Leases are not copied. If the destination has keys that the source lacks, --prune or\n--merge must say what happens to them.")
    .flags(&[
        text("prefix", "copy the keys that begin with this"),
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
        text(
            "dest-prefix",
            "what keys begin with there, in place of --prefix",
        ),
        switch("no-dest-prefix", "leave --prefix out there"),
        switch("prune", "first delete the keys there that the source lacks"),
        switch("merge", "keep the keys there that the source lacks"),
        text("dest-cluster-secret-file", "file with the cluster secret of the destination"),
        text("dest-cert", "file with the TLS certificate to show there"),
        text("dest-key", "file with the key of that certificate"),
        text(
            "dest-cacert",
            "file with the authorities to check the destination against",
        ),
        flag(
            "dest-insecure-transport",
            Bool,
            "true",
            "do without TLS there",
        ),
        text(
            "dest-user",
            "user[:password] to authenticate with there; without a password it is asked for",
        ),
        text("dest-password", "the password, if --dest-user holds none"),
    ])
    .examples(&[
        (
            "One prefix, to another cluster",
            "etcdctl --endpoints source:2379 make-mirror --prefix app/ destination:2379",
        ),
        (
            "To a cluster with TLS and users",
            "etcdctl make-mirror --dest-cacert=ca.pem --dest-insecure-transport=false --dest-user=root:secret https://destination:2379",
        ),
    ]),
    command(
        "lock",
        run!(lock::run),
        "Takes a lock, and holds it while a command runs or until Ctrl-C",
    )
    .operands("<lockname> [exec-command arg1 arg2 ...]")
    .heading(CONCURRENCY)
    .long_help("The command finds ETCD_LOCK_KEY and ETCD_LOCK_REV set; its exit code is etcdctl's.\nSIGINT and SIGTERM are passed on to it. If the lock is lost, the command is stopped, and\netcdctl fails.")
    .flags(&[flag(
        "ttl",
        Int,
        "10",
        "seconds after which the lock falls if this client is gone",
    )])
    .examples(&[
        ("Hold a lock until Ctrl-C", "etcdctl lock backup"),
        (
            "Run a command under it",
            "etcdctl lock backup -- sh -c 'tar czf /backup/app.tgz /srv/app'",
        ),
    ]),
    command(
        "elect",
        run!(elect::run),
        "Stands in an election, or listens (-l) to who is elected",
    )
    .operands("<election-name> [proposal]")
    .heading(CONCURRENCY)
    .flags(&[switch("listen", "do not stand, only print who is elected").short('l')])
    .examples(&[
        ("Stand in an election", "etcdctl elect scheduler host-1"),
        (
            "Print who is elected, again and again",
            "etcdctl elect -l scheduler",
        ),
    ]),
    Command::group("auth", AUTH, "Turns authentication on and off").heading(AUTHENTICATION),
    Command::group("user", USER, "Users").heading(AUTHENTICATION),
    Command::group("role", ROLE, "Roles").heading(AUTHENTICATION),
    Command::group("check", CHECK, "Checks of safety and performance").heading(UTILITY),
    command(
        "history",
        run!(history::run),
        "Prints each change of a key since the last compaction",
    )
    .operands("[options] <key>")
    .heading(KEY_VALUE)
    .extension()
    .flags(&[ferrite_cli::history::DIFF, ferrite_cli::history::PREFIX])
    .examples(&[
        ("What happened to a key", "etcdctl history app/config --diff"),
        ("All changes below a prefix", "etcdctl history app/ --prefix -w json"),
    ]),
    command(
        "export",
        run!(export::export),
        "Prints keys and their values at one revision, as text for \"import\"",
    )
    .operands("[options] <key>")
    .heading(KEY_VALUE)
    .extension()
    .flags(&[
        ferrite_cli::history::PREFIX,
        flag("rev", Int, "0", "the revision to read; 0 is the latest"),
    ])
    .examples(&[("Save a prefix", "etcdctl export app/ --prefix > app.txt")]),
    command(
        "import",
        run!(export::import),
        "Writes the keys of an export from standard input",
    )
    .usage("[options]")
    .heading(KEY_VALUE)
    .extension()
    .long_help("The whole input is checked before the first write. No key is deleted.")
    .flags(&[switch("dry-run", "print the keys that would differ, and change nothing")])
    .refusal("import reads standard input: etcdctl import < FILE")
    .examples(&[("Load a file", "etcdctl import < app.txt")]),
    command(
        "du",
        run!(du::run),
        "Lists what fills the database, by prefix, the largest first",
    )
    .operands("[options] [prefix]")
    .heading(MAINTENANCE)
    .extension()
    .long_help("LIVE is the size of the current values with their keys. HISTORY is that of older versions and deletions,\nwhich a compaction removes. With authentication the user must be allowed to read the prefix. A member of etcd does not\ntell its history, and has to send all values under the prefix.")
    .flags(&ferrite_cli::usage::FLAGS)
    .examples(&[
        ("What fills the database", "etcdctl du"),
        (
            "Two levels below a prefix, and the ten largest keys",
            "etcdctl du /registry/ --depth 2 --largest 10",
        ),
    ]),
    command(
        "top",
        run!(top::run),
        "Shows the members live: who leads, rates, sizes, what is wrong, and who causes the load",
    )
    .usage("[options]")
    .heading(UTILITY)
    .extension()
    .long_help("READ is how long a read through the quorum took just now. REQ/S, FSYNC P99 and MEMORY come from a\nmember's /metrics, where those can be had. Without a terminal every look is printed;\n-w json prints an object for each.\n\nMembers of Ferrite also tell who loads them; with authentication only to the role root. On a terminal,\nc, p, k and s show only clients, prefixes, keys or slow requests, a shows all, and w changes the window.")
    .flags(&[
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
    ])
    .examples(&[
        ("Watch the cluster; q ends it", "etcdctl top"),
        ("Look once, for a script", "etcdctl top --once -w json"),
        (
            "Who caused the load of the last hour",
            "etcdctl top --once --window hour --rows 20",
        ),
    ]),
    command(
        "console",
        run!(console::run),
        "Opens a page in the browser that shows members, keys, events, leases and users",
    )
    .usage("[options]")
    .heading(UTILITY)
    .extension()
    .long_help("The page is served by this command, not by the members, until Ctrl-C. Its address has a token in it\nthat works once; when it is used, the next address is printed. Nobody else gets an answer.")
    .flags(&[
        switch("write", "let the page create, change and delete keys"),
        flag(
            "listen",
            Text,
            "127.0.0.1:0",
            "IP address and port to serve the page at; port 0 is any free one",
        ),
        flag("open", Bool, "true", "open the browser, if there is one"),
    ])
    .examples(&[
        ("Look at the cluster in a browser", "etcdctl console"),
        ("Change keys there too", "etcdctl console --write"),
        (
            "On a server: forward the port, then open the address at home",
            "etcdctl console --listen 127.0.0.1:2388",
        ),
    ]),
    command(
        "playground",
        run!(playground::run),
        "Runs a cluster of three members in this terminal, to try things out",
    )
    .usage("[options]")
    .heading(UTILITY)
    .extension()
    .long_help("It shows how to use the cluster from another terminal. 1, 2 and 3 stop and start a member, k1, k2 and\nk3 kill it, + adds a member, - removes the last one with its data, l shows the log, and q ends all.")
    .flags(&[
        text(
            "data-dir",
            "keep the data in this directory; without it they are deleted at the end",
        ),
        switch("fresh", "delete the members' data in --data-dir first"),
        text(
            "base-port",
            "the first of six ports; without it 2379 and its like, or free ones",
        ),
        text(
            "program",
            "the server to run; without it the program etcd beside etcdctl, or in $PATH",
        ),
        switch(
            "witness",
            "run the third member as a witness, which votes and has no data",
        ),
        switch("raw", "show log lines as the members write them"),
    ])
    .examples(&[
        ("Three members, gone at the end", "etcdctl playground"),
        (
            "Keep the data for the next time",
            "etcdctl playground --data-dir ~/etcd-playground",
        ),
    ]),
    command(
        "drill",
        run!(drill::run),
        "Stops and kills members, and says for how long writes and reads were refused",
    )
    .usage("--local|--pids <pid,...>|--containers <name,...> [options]")
    .heading(UTILITY)
    .extension()
    .long_help("Members are told to end (SIGTERM, docker stop) or killed, one at a time, and started again as they were\nstarted before. Meanwhile writes and reads go on, fifty of each a second, through all members. At the end\nevery acknowledged write is looked for on every member. The exit code is 1 if one is lost.")
    .flags(&[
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
    ])
    .refusal("drill command accepts no arguments: members are named by --local, --pids or --containers")
    .examples(&[
        (
            "Of members that run on this machine, found by their names",
            "etcdctl drill --local",
        ),
        (
            "Of containers",
            "etcdctl drill --containers etcd-etcd-00-1,etcd-etcd-01-1,etcd-etcd-02-1",
        ),
        (
            "A leader that is killed, nothing else",
            "etcdctl drill --local --steps leader-kill --yes",
        ),
    ]),
    Command::group(
        "context",
        CONTEXT,
        "Stores connections by name, so that commands need no flags for them",
    )
    .heading(UTILITY)
    .extension(),
    Command::with_action(
        "completion",
        "Prints a completion script for a shell",
        Action::Completion,
    )
    .operands("[bash|zsh|fish|powershell]")
    .heading(UTILITY)
    .examples(&[
        ("For this bash", "source <(etcdctl completion bash)"),
        (
            "For every zsh",
            "etcdctl completion zsh > \"${fpath[1]}/_etcdctl\"",
        ),
        (
            "For fish",
            "etcdctl completion fish > ~/.config/fish/completions/etcdctl.fish",
        ),
        (
            "For PowerShell",
            "etcdctl completion powershell | Out-String | Invoke-Expression",
        ),
    ]),
    Command::group(
        "downgrade",
        DOWNGRADE,
        "Prepares a downgrade of the cluster",
    )
    .heading(MAINTENANCE),
    command(
        "options",
        run!(help::options),
        "Prints the flags that every command takes",
    )
    .heading(UTILITY)
    .examples(&[("Flags of every command", "etcdctl options")]),
    Command::with_action("help", "Prints help about a command", Action::Help)
        .operands("[command]")
        .heading(UTILITY)
        .examples(&[("About a command", "etcdctl help member add")]),
];

static ALARM: &[Command<Run>] = &[
    command(
        "disarm",
        run!(maintenance::alarm_disarm),
        "Clears all alarms",
    )
    .examples(&[("After space has been made", "etcdctl alarm disarm")]),
    command("list", run!(maintenance::alarm_list), "Lists the alarms")
        .examples(&[("Whether anybody raised one", "etcdctl alarm list")]),
];

static ENDPOINT: &[Command<Run>] = &[
    command(
        "health",
        run!(endpoint::health),
        "Checks that each endpoint serves",
    )
    .refusal(NAMES_MEMBERS)
    .examples(&[
        ("Of every member", "etcdctl endpoint health --cluster"),
        (
            "Of one, for a script",
            "etcdctl --endpoints etcd-01:2379 endpoint health -w json",
        ),
    ]),
    command(
        "status",
        run!(endpoint::status),
        "Prints each endpoint's version, sizes and role in the cluster",
    )
    .refusal(NAMES_MEMBERS)
    .examples(&[(
        "Who leads, sizes, versions, and what is wrong in words",
        "etcdctl endpoint status --cluster -w table",
    )]),
    command(
        "hashkv",
        run!(endpoint::hash_kv),
        "Prints the hash of each endpoint's history",
    )
    .usage("[options]")
    .flags(&[flag(
        "rev",
        Int,
        "0",
        "hash up to this revision (0 means the latest)",
    )])
    .refusal(NAMES_MEMBERS)
    .examples(&[(
        "Whether all members hold the same",
        "etcdctl endpoint hashkv --cluster --rev=1000",
    )]),
];

static LEASE: &[Command<Run>] = &[
    command(
        "grant",
        run!(lease::grant),
        "Makes a lease that lives for this many seconds",
    )
    .operands("<ttl>")
    .examples(&[("A lease of a minute", "etcdctl lease grant 60")]),
    command(
        "revoke",
        run!(lease::revoke),
        "Ends a lease and deletes its keys",
    )
    .operands("<leaseID>")
    .examples(&[(
        "End a lease; its keys go with it",
        "etcdctl lease revoke 1234abcd",
    )]),
    command(
        "timetolive",
        run!(lease::time_to_live),
        "Prints how long a lease will live",
    )
    .operands("<leaseID> [options]")
    .flags(&[switch("keys", "print the keys attached to it too")])
    .examples(&[(
        "How long it still has, and which keys hang on it",
        "etcdctl lease timetolive 1234abcd --keys",
    )]),
    command("list", run!(lease::list), "Lists the leases")
        .examples(&[("All leases", "etcdctl lease list")]),
    command(
        "keep-alive",
        run!(lease::keep_alive),
        "Renews a lease until it is gone",
    )
    .operands("[options] <leaseID>")
    .flags(&[switch("once", "renew it once and end")])
    .examples(&[
        (
            "Renew a lease until Ctrl-C",
            "etcdctl lease keep-alive 1234abcd",
        ),
        ("Renew it once", "etcdctl lease keep-alive --once 1234abcd"),
    ]),
];

static MEMBER: &[Command<Run>] = &[
    command("add", run!(member::add), "Adds a member")
        .operands("<memberName> [options]")
        .flags(&[
            flag(
                "peer-urls",
                List,
                "",
                "the new member's peer URLs, with commas between",
            ),
            switch("learner", "add it without a vote"),
        ])
        .examples(&[
            (
                "A member that first catches up, and then is given its vote by \"member promote\"",
                "etcdctl member add etcd-03 --peer-urls=http://etcd-03:2380 --learner",
            ),
            (
                "A member with a vote at once",
                "etcdctl member add etcd-03 --peer-urls=http://etcd-03:2380",
            ),
        ]),
    command("remove", run!(member::remove), "Removes a member")
        .operands("<memberID>")
        .examples(&[(
            "By the ID that \"member list\" shows",
            "etcdctl member remove 8211f1d0f64f3269",
        )]),
    command(
        "update",
        run!(member::update),
        "Changes a member's peer URLs",
    )
    .operands("<memberID> [options]")
    .flags(&[flag(
        "peer-urls",
        List,
        "",
        "the member's peer URLs, with commas between",
    )])
    .examples(&[(
        "It has moved to another host",
        "etcdctl member update 8211f1d0f64f3269 --peer-urls=http://etcd-10:2380",
    )]),
    command("list", run!(member::list), "Lists the members")
        .usage("[options]")
        .flags(&[CONSISTENCY])
        .refusal(NAMES_MEMBERS)
        .examples(&[
            ("Everybody, as a table", "etcdctl member list -w table"),
            (
                "As this one member sees it, even without a leader",
                "etcdctl member list --consistency=s",
            ),
        ]),
    command("promote", run!(member::promote), "Gives a learner a vote")
        .operands("<memberID>")
        .examples(&[(
            "A learner that has caught up",
            "etcdctl member promote 8211f1d0f64f3269",
        )]),
    command(
        "leave",
        run!(orders::leave),
        "Takes a member out of a cluster with --join, if the others are a healthy quorum",
    )
    .operands("<memberName or ID>")
    .extension()
    .long_help("A leader first hands over its leadership. The member keeps running, and stays outside until\n\"member admit\". The size stays, so a spare takes its seat. The default time limit is 20s.")
    .examples(&[(
        "Before its machine is switched off",
        "etcdctl member leave etcd-04",
    )]),
    command(
        "admit",
        run!(orders::admit),
        "Lets a newcomer join, or a member that has left or was removed",
    )
    .operands("<memberName, ID or peer URLs>")
    .extension()
    .long_help("The member needs --join. With authentication and without peer certificates, a newcomer waits\nuntil its peer URLs are admitted. If the cluster is full, it waits as a spare. The default\ntime limit is 20s.")
    .examples(&[
        ("A newcomer", "etcdctl member admit http://10.0.0.4:2380"),
        ("A member that has left", "etcdctl member admit etcd-04"),
    ]),
];

static CERT: &[Command<Run>] = &[command("issue", run!(secret::issue), "Writes a certificate, its key and the CAs into a directory")
.operands("<name>")
.long_help("The command needs --cluster-secret-file, and calls no member. The certificate logs in as the user\n<name>, and is valid for ten years.")
.flags(&[
    text("dir", "directory for the files; <name> if not set"),
    switch("no-user", "name no user, for clients of the JSON gateway"),
    switch("member", "write the files for both ports of a member of etcd"),
    flag("tls-san", List, "", "with --member: the host names and addresses of the member"),
])
.examples(&[
    ("For the user app", "etcdctl cert issue app --cluster-secret-file secret"),
    ("For a member of etcd", "etcdctl cert issue m3 --member --tls-san m3,10.0.0.3 --cluster-secret-file secret"),
])];

static CLUSTER: &[Command<Run>] = &[
    command("secret", run!(secret::generate), "Prints a new cluster secret")
    .long_help("Members and tools read the secret with --cluster-secret-file. Anybody who has it can do everything.")
    .refusal("cluster secret takes no argument; to save the secret, redirect the output to a file")
    .examples(&[("Into a file that only you can read", "umask 077; etcdctl cluster secret > secret")]),
    command(
        "init",
        run!(init::run),
        "Forms a cluster of empty members that wait for it",
    )
    .long_help("The command goes to the first endpoint that answers. It is refused if a member in reach has data, and\nharmless when repeated. With --listen-client-http-urls, the endpoint must be that URL. The default\ntime limit is 30s.")
    .refusal("cluster init accepts no arguments: the size is the members' --cluster-size")
    .examples(&[(
        "Once, at any of the new members",
        "etcdctl cluster init --endpoints=http://etcd-00:2379",
    )]),
    command(
        "resize",
        run!(orders::resize),
        "Sets how many voters are admitted",
    )
    .operands("<voters>")
    .long_help("The size is 1 to 9, and overrides --cluster-size. It removes no voter: \"member leave\" does. The\ndefault time limit is 20s.")
    .examples(&[("Admit members until five vote", "etcdctl cluster resize 5")]),
];

static SNAPSHOT: &[Command<Run>] = &[command(
    "save",
    run!(snapshot::save),
    "Saves the database of the one endpoint given to a file",
)
.operands("<filename>")
.examples(&[
    (
        "A backup from one member",
        "etcdctl --endpoints etcd-00:2379 snapshot save backup.db",
    ),
    (
        "What is in it, and back from it (etcdutl)",
        "etcdctl snapshot save backup.db; etcdutl snapshot status backup.db",
    ),
])];

static AUTH: &[Command<Run>] = &[
    command(
        "enable",
        run!(auth::enable),
        "Turns authentication on; a user root has to be there",
    )
    .refusal("auth enable command does not accept any arguments")
    .examples(&[(
        "Running clients need a user first, and there has to be a user root",
        "etcdctl user add root; etcdctl auth enable",
    )]),
    command("disable", run!(auth::disable), "Turns authentication off")
        .refusal("auth disable command does not accept any arguments")
        .examples(&[("As root", "etcdctl --user=root auth disable")]),
    command(
        "status",
        run!(auth::status),
        "Says whether authentication is on",
    )
    .refusal("auth status command does not accept any arguments")
    .examples(&[("On or off", "etcdctl auth status")]),
];

static USER: &[Command<Run>] = &[
    command("add", run!(user::add), "Adds a user")
        .operands("<user name or user:password> [options]")
        .flags(&[
            ASKS_PASSWORD,
            text("new-user-password", "the password"),
            switch(
                "no-password",
                "no password: the user is known by a certificate",
            ),
        ])
        .examples(&[
            ("The password is asked for", "etcdctl user add alice"),
            (
                "A user that is known by a certificate's common name",
                "etcdctl user add alice --no-password",
            ),
        ]),
    command("delete", run!(user::delete), "Deletes a user")
        .operands("<user name>")
        .examples(&[("Delete a user", "etcdctl user delete alice")]),
    command("get", run!(user::get), "Prints a user's roles")
        .operands("<user name> [options]")
        .flags(&[switch("detail", "print what the user's roles permit")])
        .examples(&[("What a user may do", "etcdctl user get alice --detail")]),
    command("list", run!(user::list), "Lists the users")
        .refusal("user list command requires no arguments")
        .examples(&[("All users", "etcdctl user list")]),
    command("passwd", run!(user::passwd), "Changes a user's password")
        .operands("<user name> [options]")
        .flags(&[ASKS_PASSWORD])
        .examples(&[
            (
                "The password is asked for twice",
                "etcdctl user passwd alice",
            ),
            (
                "From a script",
                "printf secret | etcdctl user passwd alice --interactive=false",
            ),
        ]),
    command(
        "grant-role",
        run!(user::grant_role),
        "Gives a role to a user",
    )
    .operands("<user name> <role name>")
    .examples(&[(
        "Give a role to a user",
        "etcdctl user grant-role alice reader",
    )]),
    command(
        "revoke-role",
        run!(user::revoke_role),
        "Takes a role from a user",
    )
    .operands("<user name> <role name>")
    .examples(&[("Take it back", "etcdctl user revoke-role alice reader")]),
];

static ROLE: &[Command<Run>] = &[
    command("add", run!(role::add), "Adds a role")
        .operands("<role name>")
        .examples(&[("A role that may do nothing yet", "etcdctl role add reader")]),
    command("delete", run!(role::delete), "Deletes a role")
        .operands("<role name>")
        .examples(&[("Delete a role", "etcdctl role delete reader")]),
    command("get", run!(role::get), "Prints what a role permits")
        .operands("<role name>")
        .examples(&[("What a role permits", "etcdctl role get reader")]),
    command("list", run!(role::list), "Lists the roles")
        .refusal("role list command requires no arguments")
        .examples(&[("All roles", "etcdctl role list")]),
    command(
        "grant-permission",
        run!(role::grant),
        "Permits a role to use keys",
    )
    .operands("[options] <role name> <permission type> <key> [endkey]")
    .long_help("The permission type is read, write or readwrite.")
    .flags(&PERMISSION)
    .examples(&[
        (
            "To read all keys under a prefix",
            "etcdctl role grant-permission --prefix reader read app/",
        ),
        (
            "To read and write one key",
            "etcdctl role grant-permission writer readwrite foo",
        ),
    ]),
    command(
        "revoke-permission",
        run!(role::revoke),
        "Takes a permission back",
    )
    .operands("<role name> <key> [endkey]")
    .flags(&PERMISSION)
    .examples(&[(
        "Take a permission back",
        "etcdctl role revoke-permission --prefix reader app/",
    )]),
];

static CHECK: &[Command<Run>] = &[
    command(
        "cluster",
        run!(check::cluster),
        "Tells whether the cluster is safe, or whether a member may stop",
    )
    .usage("[options]")
    .extension()
    .long_help("Each finding has its cause and its remedy, and the worst comes first. The exit status is 1 if a finding\nis critical or a warning. With --without, it is 1 if that member may not stop now. The command changes\nnothing, and needs no quorum.")
    .flags(&[flag(
        "without",
        Text,
        "",
        "the name or ID of a member; tell only whether it may stop now",
    )])
    .refusal("check cluster accepts no arguments; name members with --endpoints or --without")
    .examples(&[
        ("Check the state and the set-up", "etcdctl check cluster"),
        ("Ask before a restart", "etcdctl check cluster --without etcd-01"),
    ]),
    command(
        "perf",
        run!(check::perf),
        "Writes at a given pace and judges throughput and delays",
    )
    .usage("[options]")
    .flags(&PERF)
    .examples(&[(
        "A minute of writes as of a middling cluster",
        "etcdctl check perf --load=m --auto-compact",
    )]),
    command(
        "datascale",
        run!(check::datascale),
        "Measures the memory that a member takes for many keys",
    )
    .usage("[options]")
    .flags(&DATASCALE)
    .examples(&[(
        "A member's memory for ten thousand keys",
        "etcdctl check datascale --load=s",
    )]),
];

static CONTEXT: &[Command<Run>] = &[
    command(
        "add",
        run!(context::add),
        "Stores the global options of this command line under a name",
    )
    .operands("<name> [options]")
    .long_help("Only you can read the file with the contexts. A password in --user or --password is stored in clear\ntext; without one, etcdctl asks for it.")
    .examples(&[(
        "Store how to reach the production cluster",
        "etcdctl context add prod --endpoints https://etcd-00:2379,https://etcd-01:2379 --cacert ca.pem --user root",
    )]),
    command(
        "use",
        run!(context::select),
        "Selects the context of all commands without --context; without a name, none",
    )
    .operands("[name]")
    .examples(&[
        ("Connect to it from now on", "etcdctl context use prod"),
        ("Connect to 127.0.0.1:2379 again", "etcdctl context use"),
    ]),
    command(
        "list",
        run!(context::list),
        "Lists the contexts; a star marks the selected one",
    )
    .examples(&[("What can be chosen", "etcdctl context list")]),
    command(
        "show",
        run!(context::show),
        "Prints what a context stores, without secrets",
    )
    .operands("<name>")
    .examples(&[("What a context stores", "etcdctl context show prod")]),
    command("remove", run!(context::remove), "Removes a context")
        .operands("<name>")
        .examples(&[("Forget a context", "etcdctl context remove prod")]),
];

static DOWNGRADE: &[Command<Run>] = &[
    command(
        "validate",
        run!(downgrade::validate),
        "Checks that a downgrade is possible",
    )
    .operands("<TARGET_VERSION>")
    .examples(&[(
        "Whether the cluster may go back to 3.6",
        "etcdctl downgrade validate 3.6",
    )]),
    command("enable", run!(downgrade::enable), "Begins a downgrade")
        .operands("<TARGET_VERSION>")
        .examples(&[("Begin", "etcdctl downgrade enable 3.6")]),
    command("cancel", run!(downgrade::cancel), "Calls the downgrade off")
        .examples(&[("Stay where we are", "etcdctl downgrade cancel")]),
];

#[cfg(test)]
mod tests {
    use super::*;
    use ferrite_cli::check;

    #[test]
    fn a_unique_prefix_selects_a_command() {
        let name = |typed: &str| ETCDCTL.find(&[typed.into()]).names().pop();
        assert_eq!(name("compact"), Some("compaction"));
        assert_eq!(name("snap"), Some("snapshot"));
        assert_eq!(name("e"), None);
        assert_eq!(name("en"), Some("endpoint"));
        assert_eq!(name("pot"), None);
        assert_eq!(name("t"), Some("txn"));
        assert_eq!(name("to"), Some("top"));
        assert_eq!(name("con"), None);
        for (typed, meant) in [("ad", "add"), ("l", "list"), ("le", "leave")] {
            let found = ETCDCTL.find(&["member".into(), typed.into()]);
            assert_eq!(found.names(), ["member", meant]);
        }
    }

    #[test]
    fn every_flag_default_parses() {
        check::flags(&ETCDCTL);
    }

    #[test]
    fn every_command_has_valid_examples() {
        assert_eq!(check::examples(&ETCDCTL), Vec::<String>::new());
    }
}
