//! The flags for a connection to a cluster, and their conversion into TLS settings. A program may replace their help.

use ferrite_cli::flags::{Flag, Kind, ParsedFlags, flag, switch, text};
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
