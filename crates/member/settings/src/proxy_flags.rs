//! The flags of `etcd gateway start` and `etcd grpc-proxy start`: one table per command, from which the parser, the
//! help and docs/reference/flags.md are derived. As in etcd, neither reads environment variables or a configuration file.

use ferrite_cli::flags::{Flag, Kind, flag, switch, text};
use ferrite_client::flags::{CACERT, CERT, INSECURE, KEY};

/// Defines a text flag with a default.
const fn text_or(name: &'static str, default: &'static str, help: &'static str) -> Flag {
    flag(name, Kind::Text, default, help)
}

const LISTEN: Flag = text_or("listen-addr", "127.0.0.1:23790", "Address to listen on.");
const SRV: Flag = text(
    "discovery-srv",
    "Domain whose SRV records list the members; without records, --endpoints is used.",
);
const SRV_NAME: Flag = text(
    "discovery-srv-name",
    "Suffix of the service name in the SRV records: etcd-client-NAME.",
);
const INSECURE_DISCOVERY: Flag = switch(
    "insecure-discovery",
    "Accept members from SRV records that have no TLS or cannot be reached.",
);
const ENDPOINTS: Flag =
    ferrite_client::flags::ENDPOINTS.with_help("Client endpoints of the members.");

/// Flags of `etcd gateway start`.
pub static GATEWAY: &[Flag] = &[
    LISTEN,
    SRV,
    SRV_NAME,
    INSECURE_DISCOVERY,
    text(
        "trusted-ca-file",
        "CA certificates for verifying the members from SRV records (PEM).",
    ),
    ENDPOINTS,
    flag(
        "retry-delay",
        Kind::Duration,
        "1m0s",
        "Time between attempts to reach an endpoint that is down; 0 means 5m.",
    ),
];

/// Flags of `etcd grpc-proxy start`.
pub static GRPC_PROXY: &[Flag] = &[
    LISTEN,
    SRV,
    SRV_NAME,
    text(
        "metrics-addr",
        "Additional URL that serves metrics and health.",
    ),
    INSECURE_DISCOVERY,
    ENDPOINTS,
    flag(
        "endpoints-auto-sync-interval",
        Kind::Duration,
        "0s",
        "Time between updates of the endpoints from the cluster's member list; 0 disables them.",
    ),
    flag(
        "dial-keepalive-time",
        Kind::Duration,
        "0s",
        "Idle time after which a member is pinged; at least 10s, 0 disables pings.",
    ),
    flag(
        "dial-keepalive-timeout",
        Kind::Duration,
        "20s",
        "Time without a response to such a ping after which the connection is closed.",
    ),
    switch(
        "permit-without-stream",
        "Also ping members on connections without calls.",
    ),
    text_or(
        "advertise-client-url",
        "127.0.0.1:23790",
        "Address at which clients reach this proxy; if empty, member lists contain the members instead.",
    ),
    text(
        "resolver-prefix",
        "Prefix of the keys under which proxies register; the same for all proxies.",
    ),
    flag(
        "resolver-ttl",
        Kind::Int,
        "0",
        "TTL of the registration, in seconds.",
    ),
    text(
        "namespace",
        "Prefix that is added to all keys of clients; they see no other keys.",
    ),
    text(
        "cors",
        "Sites whose web pages may call the HTTP endpoints, separated by commas; * allows all.",
    ),
    switch(
        "enable-pprof",
        "Serve /debug/pprof/, which shows the state of every thread.",
    ),
    text_or(
        "data-dir",
        "default.proxy",
        "Directory for the certificates of --auto-tls.",
    ),
    flag(
        "max-send-bytes",
        Kind::Int,
        "1572864",
        "Maximum size of a request to a member, in bytes.",
    ),
    flag(
        "max-recv-bytes",
        Kind::Int,
        "2147483647",
        "Maximum size of a response from a member, in bytes.",
    ),
    flag(
        "grpc-keepalive-min-time",
        Kind::Duration,
        "5s",
        "Minimum time between two pings of a client; a client that pings more often is disconnected.",
    ),
    flag(
        "grpc-keepalive-interval",
        Kind::Duration,
        "2h0m0s",
        "Idle time after which the proxy pings a client; at least 1s, 0 disables pings.",
    ),
    flag(
        "grpc-keepalive-timeout",
        Kind::Duration,
        "20s",
        "Time without a response to a ping after which the client is disconnected; 0 disables pings.",
    ),
    flag(
        "max-concurrent-streams",
        Kind::Uint,
        "4294967295",
        "Maximum number of concurrent calls on one client connection.",
    ),
    CERT.with_help("Client certificate for the members (PEM); it must have no common name."),
    KEY.with_help("Private key of --cert (PEM)."),
    CACERT.with_help("CA certificates for verifying the members (PEM)."),
    INSECURE.with_help("Do not verify the members' certificates. For tests only."),
    text("cert-file", "Server certificate for clients (PEM)."),
    text("key-file", "Private key of --cert-file (PEM)."),
    text(
        "trusted-ca-file",
        "CA certificates (PEM); if set, clients must have a certificate from one of them.",
    ),
    text(
        "client-crl-file",
        "List of revoked client certificates (DER or PEM).",
    ),
    flag(
        "listen-cipher-suites",
        Kind::List,
        "",
        "Allowed cipher suites of TLS 1.2 for clients, by Go's names; all if empty.",
    ),
    switch(
        "auto-tls",
        "Generate the server certificate for clients if none is given; clients cannot verify it.",
    ),
    flag(
        "self-signed-cert-validity",
        Kind::Uint,
        "1",
        "Validity of the certificate of --auto-tls, in years.",
    ),
    text_or(
        "tls-min-version",
        "TLS1.2",
        "Minimum TLS version for clients: TLS1.2 or TLS1.3.",
    ),
    text(
        "tls-max-version",
        "Maximum TLS version for clients; the newest if empty.",
    ),
    switch(
        "experimental-serializable-ordering",
        "Repeat a read whose response is older than an earlier one, so that clients never see older data.",
    ),
    text(
        "experimental-leasing-prefix",
        "Prefix of the keys with which proxies lease other keys; reads of a leased key are served by its proxy.",
    ),
    switch(
        "experimental-enable-grpc-logging",
        "Log every call with its method, client and duration, but not its content.",
    ),
    switch("debug", "Log at level debug."),
];

/// Returns the section of docs/reference/flags.md about these flags.
#[cfg(test)]
pub fn page() -> String {
    let mut out = String::new();
    for (program, flags) in [
        ("etcd gateway start", GATEWAY),
        ("etcd grpc-proxy start", GRPC_PROXY),
    ] {
        out.push_str(&format!(
            "\n## `{program}`\n\nSet on the command line, as `--x=v` or `--x v`. See [proxy.md](../run/proxy.md).\n\n\
             | flag | default | description |\n|---|---|---|\n"
        ));
        for flag in flags {
            let default = match flag.default {
                "" => String::new(),
                default => format!("`{default}`"),
            };
            let help = flag.help.replace('|', "\\|");
            out.push_str(&format!("| `--{}` | {default} | {help} |\n", flag.name));
        }
    }
    out
}
