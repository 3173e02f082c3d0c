//! Sends requests to the members' peer port, which may require other certificates than the client port. It changes
//! nothing.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use ferrite_cli::flags::ParsedFlags;
use ferrite_client::Config;
use ferrite_client::flags::tls_info;
use ferrite_client::tls::secret::{Holder, SecretUse};
use ferrite_client::tls::{ClientTls, TlsError, TlsInfo};
use ferrite_membership::{ClusterId, Version};
use ferrite_node::background::corruption::ask_hash;
use ferrite_peer::{
    BoxFuture, Connector, Dialed, Dialer, FetchError, PeerUrl, PlainConnector, get_json,
};

use crate::error::{BAD_ARGS, Failure};

/// The response to `/version` on the peer port.
#[derive(Clone, Copy, Debug)]
pub struct AdvertisedVersions {
    /// The version that the member reports as its own.
    pub own: Version,
    /// The cluster version, if it is set.
    pub cluster: Option<Version>,
    /// Whether the member runs Ferrite.
    pub ferrite: bool,
}

/// Why a member's peer port did not respond.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{why}")]
pub struct PeerPortError {
    /// One line that also names the flags that could help.
    pub why: String,
    /// Whether certificates are the cause, so that waiting does not help.
    pub lasting: bool,
}

#[derive(serde::Deserialize)]
struct Versions {
    etcdserver: String,
    #[serde(default)]
    etcdcluster: String,
}

/// A client for peer ports. Clones share its TLS configuration.
#[derive(Clone)]
pub struct PeerClient {
    dialer: Dialer,
    /// Describes the certificates in use, for error messages.
    used: String,
}

/// Builds the configuration for client ports from the flags for endpoints and TLS.
///
/// # Errors
/// A file is invalid. The message names its flag.
pub fn client_config(values: &ParsedFlags, call_timeout: Duration) -> Result<Config, Failure> {
    let mut config = Config::new(values.list("endpoints"));
    config.call_timeout = Some(call_timeout);
    config.tls = client_tls(values, "h2")?;
    Ok(config)
}

/// Returns the configuration of TLS for the client port, if the flags name a file.
///
/// # Errors
/// A file is invalid. The message names its flag.
pub fn client_tls(values: &ParsedFlags, protocol: &str) -> Result<Option<Arc<ClientTls>>, Failure> {
    let info = info(values, "")?;
    let read = || tls(&info, ["cacert", "cert", "key"], &[protocol]).map(Arc::new);
    (info != TlsInfo::default()).then(read).transpose()
}

/// Connects with this configuration to URLs that ask for TLS, and without it to others.
pub fn dialer(tls: ClientTls) -> Dialer {
    let plain = PlainConnector::default();
    Dialer(Arc::new(Encrypted { tls, plain }))
}

impl PeerClient {
    /// Builds the client from the flags. A missing peer flag defaults to the client flag, because both ports often
    /// use the same CA. If they do not, the handshake fails and the message names the flags.
    ///
    /// # Errors
    /// A file is invalid. The message names its flag.
    pub fn of(values: &ParsedFlags) -> Result<Self, Failure> {
        let client = info(values, "")?;
        let mut info = info(values, "peer-")?;
        let (mut ca, mut cert, mut key) = ("peer-cacert", "peer-cert", "peer-key");
        info.secret = (client.secret).map(|it| SecretUse::new(&it.file, Holder::Peer(Vec::new())));
        if info.trusted_ca_file.is_empty() {
            info.trusted_ca_file = client.trusted_ca_file;
            ca = "cacert";
        }
        if info.cert_file.is_empty() {
            (info.cert_file, info.key_file) = (client.cert_file, client.key_file);
            (cert, key) = ("cert", "key");
        }
        let tls = tls(&info, [ca, cert, key], &[])?;
        let authorities = if info.insecure_skip_verify {
            "any, by --insecure-skip-tls-verify".to_owned()
        } else {
            used(&info.trusted_ca_file, ca, "peer-cacert", "the system's")
        };
        let shown = used(&info.cert_file, cert, "peer-cert", "none");
        Ok(Self {
            dialer: dialer(tls),
            used: match info.secret {
                Some(_) if info.cert_file.is_empty() => {
                    "certificates of --cluster-secret-file".to_owned()
                }
                _ => format!("CAs: {authorities}; client certificate: {shown}"),
            },
        })
    }

    /// Requests the IDs of the members that are connected to a witness. Returns `None` if another program answers at its URLs.
    pub async fn links_of_witness(&self, urls: &[String], limit: Duration) -> Option<Vec<u64>> {
        let asked = get_json(
            &self.dialer,
            urls,
            ferrite_supervisor::witness::LINKS_PATH,
            &[],
            limit,
        )
        .await;
        match asked {
            Err(FetchError::Status { status, .. }) if status == 404 => None,
            other => Some(other.map(|(ids, _)| ids).unwrap_or_default()),
        }
    }

    /// Requests the hash of a member at a revision, and its compacted revision.
    ///
    /// # Errors
    /// Why the member does not respond.
    pub async fn hash(
        &self,
        urls: &[String],
        cluster_id: u64,
        revision: i64,
        limit: Duration,
    ) -> Result<(u32, i64), String> {
        let mut why = "it has no peer URL".to_owned();
        for url in urls {
            match ask_hash(
                &self.dialer,
                url,
                ClusterId(cluster_id),
                revision.into(),
                limit,
            )
            .await
            {
                Ok(found) => return Ok((found.hash, found.compact_revision)),
                Err(error) => {
                    why = format!(
                        "the hash of a learner is read at {url}: {error} ({})",
                        self.used
                    )
                }
            }
        }
        Err(why)
    }

    /// Requests the versions that a member reports to other members.
    ///
    /// # Errors
    /// Why the member does not respond.
    pub async fn versions(
        &self,
        urls: &[String],
        limit: Duration,
    ) -> Result<AdvertisedVersions, PeerPortError> {
        let at = urls.join(", ");
        let asked = get_json::<Versions>(&self.dialer, urls, "/version", &[], limit).await;
        let (versions, headers) = match asked {
            Ok(answered) => answered,
            Err(error) => {
                let encrypted = urls.iter().any(|url| url.starts_with("https://"));
                let mut why = format!("{at}: {error}");
                if encrypted {
                    why = format!("{why} ({})", self.used);
                }
                return Err(PeerPortError {
                    why,
                    lasting: encrypted && is_about_certificates(&error),
                });
            }
        };
        let own = versions.etcdserver.parse().map_err(|_| PeerPortError {
            why: format!("{at}: {:?} is not a version", versions.etcdserver),
            lasting: false,
        })?;
        Ok(AdvertisedVersions {
            own,
            cluster: versions.etcdcluster.parse().ok(),
            ferrite: headers
                .get("server")
                .is_some_and(|program| program.as_bytes().starts_with(b"Ferrite/")),
        })
    }
}

fn info(values: &ParsedFlags, prefix: &str) -> Result<TlsInfo, Failure> {
    let info = tls_info(values, prefix);
    if info.cert_file.is_empty() == info.key_file.is_empty() {
        return Ok(info);
    }
    let (given, missing) = if info.key_file.is_empty() {
        ("cert", "key")
    } else {
        ("key", "cert")
    };
    Err(Failure::new(
        BAD_ARGS,
        format!(
            "--{prefix}{given} is given without --{prefix}{missing}: a certificate and its key go together"
        ),
    ))
}

/// Builds a TLS configuration. `names` are the flags of the CA file, the certificate and the key.
fn tls(info: &TlsInfo, names: [&str; 3], protocols: &[&str]) -> Result<ClientTls, Failure> {
    ClientTls::new(info, protocols).map_err(|error| {
        let path = match &error {
            TlsError::Open { path, .. }
            | TlsError::InvalidFile { path, .. }
            | TlsError::NoCa(path) => path,
            _ => return Failure::new(BAD_ARGS, error.to_string()),
        };
        let files = [&info.trusted_ca_file, &info.cert_file, &info.key_file];
        let flag = files.iter().zip(names).find(|(file, _)| **file == path);
        let message = match flag {
            Some((_, flag)) => format!("--{flag}: {error}"),
            None => error.to_string(),
        };
        Failure::new(BAD_ARGS, message)
    })
}

/// Describes where the path of a certificate file comes from: the peer flag, the client flag, or neither.
fn used(file: &str, from: &str, meant: &str, otherwise: &str) -> String {
    match file {
        "" => format!("{otherwise}, as --{meant} is not given"),
        _ if from == meant => format!("--{from}={file}"),
        _ => format!("--{from}={file}, as --{meant} is not given"),
    }
}

/// A failed handshake is reported as invalid data. In TLS 1.3, the client learns only at its first read that the server
/// rejected its certificate.
fn is_about_certificates(error: &FetchError) -> bool {
    let invalid = |error: &io::Error| error.kind() == io::ErrorKind::InvalidData;
    match error {
        FetchError::Dial(error) => invalid(error),
        FetchError::Http(error) => {
            let mut cause = std::error::Error::source(error);
            while let Some(error) = cause {
                if error.downcast_ref::<io::Error>().is_some_and(invalid) {
                    return true;
                }
                cause = error.source();
            }
            false
        }
        _ => false,
    }
}

struct Encrypted {
    tls: ClientTls,
    plain: PlainConnector,
}

impl Connector for Encrypted {
    fn connect<'a>(&'a self, url: &'a PeerUrl) -> BoxFuture<'a, io::Result<Dialed>> {
        if !url.is_tls() {
            return self.plain.connect(url);
        }
        Box::pin(async move {
            let (socket, address) = self.plain.dial(url).await?;
            let io = Box::new(self.tls.connect(url.host(), socket).await?);
            Ok(Dialed { io, address })
        })
    }
}
