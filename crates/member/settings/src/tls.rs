//! TLS settings for clients and members.

use ferrite_tls::secret::{Holder, SecretFile, SecretUse, host_name};
use ferrite_tls::{TlsError, TlsInfo, Version, check_versions_and_suites};

use crate::file::{CLIENT_ALLOWED_CN, CLIENT_SKIP_SAN};
use crate::join;
use crate::urls::Url;
use crate::values::Values;

/// TLS settings from the flags.
#[derive(Debug, Clone, Default)]
pub struct Settings {
    /// For client connections.
    pub client: TlsInfo,
    /// For connections between members.
    pub peer: TlsInfo,
    /// Create a self-signed certificate for clients if none is configured.
    pub client_auto: bool,
    /// Create a self-signed certificate for members if none is configured.
    pub peer_auto: bool,
    /// Validity of self-signed certificates in years.
    pub validity_years: u64,
}

/// Reads the flags. Does not read the certificate files yet.
///
/// # Errors
/// Returns etcd's message if the TLS versions or cipher suites are invalid.
pub fn read(values: &Values) -> Result<Settings, String> {
    let text = |error: TlsError| error.to_string();
    let suites = values.list("cipher-suites");
    let (min, max) = (
        values.text("tls-min-version"),
        values.text("tls-max-version"),
    );
    check_versions_and_suites(min, max, &suites).map_err(text)?;
    let info = TlsInfo {
        cipher_suites: suites,
        min_version: Version::parse(min).map_err(text)?,
        max_version: Version::parse(max).map_err(text)?,
        ..TlsInfo::default()
    };
    let text = |name: &str| values.text(name).to_owned();
    Ok(Settings {
        client: TlsInfo {
            cert_file: text("cert-file"),
            key_file: text("key-file"),
            client_cert_file: text("client-cert-file"),
            client_key_file: text("client-key-file"),
            trusted_ca_file: text("trusted-ca-file"),
            client_cert_auth: values.bool("client-cert-auth"),
            crl_file: text("client-crl-file"),
            skip_client_san_verify: values.bool(CLIENT_SKIP_SAN),
            allowed_cns: values.list(CLIENT_ALLOWED_CN),
            allowed_hostnames: values.list("client-cert-allowed-hostname"),
            ..info.clone()
        },
        peer: TlsInfo {
            cert_file: text("peer-cert-file"),
            key_file: text("peer-key-file"),
            client_cert_file: text("peer-client-cert-file"),
            client_key_file: text("peer-client-key-file"),
            trusted_ca_file: text("peer-trusted-ca-file"),
            client_cert_auth: values.bool("peer-client-cert-auth"),
            crl_file: text("peer-crl-file"),
            skip_client_san_verify: values.bool("peer-skip-client-san-verification"),
            allowed_cns: values.list("peer-cert-allowed-cn"),
            allowed_hostnames: values.list("peer-cert-allowed-hostname"),
            ..info
        },
        client_auto: values.bool("auto-tls"),
        peer_auto: values.bool("peer-auto-tls"),
        validity_years: values.unsigned("self-signed-cert-validity"),
    })
}

impl Settings {
    /// Adds the cluster secret, if the flags name one, for a member that advertises these URLs.
    ///
    /// # Errors
    /// The file or a name of `--tls-san` cannot be used.
    pub(super) fn with_secret(
        mut self,
        values: &Values,
        peer_urls: &[Url],
        client_urls: &[Url],
    ) -> Result<Self, String> {
        let file = match values.text("cluster-secret-file") {
            "" => return Ok(self),
            path => SecretFile::new(path),
        };
        file.read().map_err(|error| error.to_string())?;
        // An invalid `--join` is reported where it is read.
        let seeds = join::seeds(values, peer_urls).unwrap_or_default();
        let urls = peer_urls.iter().chain(client_urls).map(Url::to_string);
        let urls = urls.chain(seeds.into_iter().map(|it| it.url));
        let mut hosts = Vec::from_iter(urls.filter_map(|url| host_name(&url)));
        for text in values
            .list("tls-san")
            .iter()
            .filter(|it| !it.trim().is_empty())
        {
            let name = host_name(text);
            hosts.push(
                name.ok_or_else(|| {
                    format!("--tls-san: {text:?} is no host name and no IP address")
                })?,
            );
        }
        self.client.secret = Some(SecretUse::new(&file, Holder::ClientPort(hosts.clone())));
        self.peer.secret = Some(SecretUse::new(&file, Holder::Peer(hosts)));
        Ok(self)
    }
}
