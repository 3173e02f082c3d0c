//! The flags for a connection to a cluster, and their conversion into TLS settings. A program may replace their help.

use ferrite_cli::flags::{Flag, Kind, ParsedFlags, flag, switch, text};
use ferrite_cli::secret;
use ferrite_tls::TlsInfo;
use ferrite_tls::secret::{Holder, SecretFile, SecretUse};

/// `--endpoints`.
pub const ENDPOINTS: Flag = flag(
    "endpoints",
    Kind::List,
    "127.0.0.1:2379",
    "addresses of the members to talk to",
);
/// `--cacert`.
pub const CACERT: Flag = text("cacert", "CA certificates for verifying the members (PEM)");
/// `--cert`.
pub const CERT: Flag = text("cert", "client certificate (PEM)");
/// `--key`.
pub const KEY: Flag = text("key", "private key of --cert (PEM)");
/// `--cluster-secret-file`.
pub const SECRET: Flag = text(
    "cluster-secret-file",
    "file with the cluster secret, which verifies the members and logs in as root",
);
/// `--insecure-skip-tls-verify`.
pub const INSECURE: Flag = switch(
    "insecure-skip-tls-verify",
    "do not verify the members' certificates",
);
/// `--user`.
pub const USER: Flag = text("user", "name:password of a user with the role root");

/// Reads the TLS flags. `prefix` selects another set of files, as in `--peer-cert`; it does not apply to [`INSECURE`].
#[must_use]
pub fn tls_info(values: &ParsedFlags, prefix: &str) -> TlsInfo {
    let path = |flag: Flag| values.text(&format!("{prefix}{}", flag.name));
    let secret = Some(path(SECRET)).filter(|it| !it.is_empty());
    TlsInfo {
        secret: secret.map(|it| SecretUse::new(&SecretFile::new(&it), Holder::Root)),
        cert_file: path(CERT),
        key_file: path(KEY),
        trusted_ca_file: path(CACERT),
        insecure_skip_verify: values.bool(INSECURE.name),
        ..TlsInfo::default()
    }
}

/// The flags of every command of `etcdctl`. A context stores those that concern the connection.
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
        Kind::Text,
        "simple",
        "form of the output (fields, json, protobuf, simple, table)",
    )
    .short('w'),
    switch("hex", "print keys, values and IDs in hexadecimal"),
    flag(
        "dial-timeout",
        Kind::Duration,
        "2s",
        "how long connecting may take",
    ),
    flag(
        "command-timeout",
        Kind::Duration,
        "5s",
        "how long the command may take, connecting aside",
    ),
    flag(
        "keepalive-time",
        Kind::Duration,
        "2s",
        "silence after which a connection is probed",
    ),
    flag(
        "keepalive-timeout",
        Kind::Duration,
        "6s",
        "how long the answer to a probe may take",
    ),
    flag(
        "max-request-bytes",
        Kind::Int,
        "0",
        "largest request (0 means 2 MiB)",
    ),
    flag(
        "max-recv-bytes",
        Kind::Int,
        "0",
        "largest response (0 means 2 GiB)",
    ),
    flag("insecure-transport", Kind::Bool, "true", "do without TLS"),
    flag(
        "insecure-discovery",
        Kind::Bool,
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
