//! The server side of TLS: handshakes with clients.

use std::fmt;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rustls::crypto::CryptoProvider;
use rustls::server::NoServerSessionStorage;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{NamedGroup, ServerConfig};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio_rustls::LazyConfigAcceptor;

use crate::error::TlsError;
use crate::files::{Files, Paths};
use crate::info::TlsInfo;
use crate::load::Revoked;
use crate::san::{self, ReverseLookup};
use crate::secret::Trust;
use crate::verify::{ClientVerifier, ClientVerifierConfig, VerifyFailure};
use crate::x509::{Certificate, Names};
use crate::{cipher_suites, go_errors, key_exchange, load};

/// Time limit for a handshake. A silent client occupies a file descriptor until then.
pub const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// Maximum bytes read from a rejected client, so that it gets the TLS alert and not a reset.
const DRAIN_BYTES_MAX: usize = 64 << 10;
/// Maximum time for reading them.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);

/// First byte of a TLS handshake record. No plaintext request begins with it.
const HANDSHAKE_RECORD: u8 = 0x16;

/// Whether a connection that begins with this byte uses TLS.
#[must_use]
pub fn looks_like_tls(first: u8) -> bool {
    first == HANDSHAKE_RECORD
}

/// An encrypted connection.
pub type ServerStream<IO> = tokio_rustls::server::TlsStream<IO>;

/// An accepted connection.
#[derive(Debug)]
pub struct Accepted<IO> {
    /// The connection.
    pub stream: ServerStream<IO>,
    /// Common name of the verified client certificate; `None` if no certificate was requested or the name is empty.
    pub common_name: Option<String>,
    /// Set if the cluster secret has signed that certificate.
    pub trust: Option<Trust>,
    /// Set if the certificate was compared with the address.
    pub(crate) san_match: Option<Arc<san::Match>>,
}

/// A rejected connection, with the details for a log line.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Rejected {
    /// The reason in Go's wording.
    pub error: String,
    /// The server name that the client requested; empty if there is none.
    pub server_name: String,
    /// IP addresses and hostnames in the client certificate, if there was one.
    pub names: Option<(Vec<String>, Vec<String>)>,
    /// Whether the client disconnected without sending anything, which is only logged at debug level.
    pub is_silent: bool,
}

impl Rejected {
    fn because(server_name: &str, error: impl Into<String>) -> Self {
        Rejected {
            error: error.into(),
            server_name: server_name.to_owned(),
            ..Rejected::default()
        }
    }

    fn of(server_name: &str, error: impl Into<String>, names: &Names) -> Self {
        let addresses = names.ip.iter().map(IpAddr::to_string).collect();
        Rejected {
            names: Some((addresses, names.dns.clone())),
            ..Self::because(server_name, error)
        }
    }
}

/// The configuration built from the files.
#[derive(Clone)]
struct Material {
    key: Arc<CertifiedKey>,
    /// `None` if clients need no certificate.
    rules: Option<Arc<ClientVerifierConfig>>,
}

struct Loaded {
    files: Files,
    material: Material,
}

/// The serial numbers in a revocation list, or why they could not be read, with the bytes of the file.
#[derive(Default)]
struct Crl {
    bytes: Vec<u8>,
    serials: Option<Arc<Revoked>>,
}

/// TLS configuration of a listener. The files are read again at every handshake. If the certificate and key are
/// invalid or incomplete, the last valid pair stays in use.
pub struct ServerTls {
    info: TlsInfo,
    provider: Arc<CryptoProvider>,
    protocols: Vec<Vec<u8>>,
    loaded: Mutex<Loaded>,
    crl: Mutex<Crl>,
    reverse_lookup: ReverseLookup,
    hosts: ferrite_net::HostsFile,
    matches: san::Matches,
}

impl fmt::Debug for ServerTls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ServerTls({})", self.info)
    }
}

impl ServerTls {
    /// Reads the files and checks the flags. `protocols` are offered through ALPN in order of preference.
    ///
    /// # Errors
    /// [`TlsError`].
    pub fn new(info: &TlsInfo, protocols: &[&str]) -> Result<Self, TlsError> {
        info.check()?;
        let provider = Arc::new(cipher_suites::provider(&info.cipher_suites)?);
        let files = Files::read(info, paths(info))?;
        let material = make(info, &provider, &files)?;
        if !info.client_cert_file.is_empty() {
            // The listener does not use the client certificate, but an error in it should be reported before the
            // server starts.
            load::certified_key(
                &provider,
                (&info.client_cert_file, &load::read(&info.client_cert_file)?),
                (&info.client_key_file, &load::read(&info.client_key_file)?),
            )?;
        }
        let tls = ServerTls {
            info: info.clone(),
            provider,
            protocols: protocols.iter().map(|p| p.as_bytes().to_vec()).collect(),
            loaded: Mutex::new(Loaded { files, material }),
            crl: Mutex::default(),
            reverse_lookup: san::no_names,
            hosts: ferrite_net::HostsFile::default(),
            matches: san::Matches::default(),
        };
        tls.revoked().transpose()?;
        tls.config(tls.current(), &Arc::default(), &[])?;
        Ok(tls)
    }

    /// Sets the reverse lookup for the addresses of other members.
    #[must_use]
    pub fn with_reverse_lookup(self, reverse_lookup: ReverseLookup) -> Self {
        ServerTls {
            reverse_lookup,
            ..self
        }
    }

    /// Sets a file that names the addresses of other members. A match in it needs no lookup.
    #[must_use]
    pub fn with_hosts_file(self, hosts: ferrite_net::HostsFile) -> Self {
        ServerTls { hosts, ..self }
    }

    /// The settings from the flags.
    #[must_use]
    pub fn info(&self) -> &TlsInfo {
        &self.info
    }

    /// Performs the handshake on a new connection.
    ///
    /// # Errors
    /// The reason for the rejection. The connection is already closed.
    pub async fn accept<IO>(&self, io: IO) -> Result<Accepted<IO>, Rejected>
    where
        IO: AsyncRead + AsyncWrite + Unpin,
    {
        let mut server_name = String::new();
        let work = self.handshake(io, &mut server_name);
        match tokio::time::timeout(HANDSHAKE_TIMEOUT, work).await {
            Ok(result) => result,
            Err(_) => Err(Rejected::because(&server_name, "i/o timeout")),
        }
    }

    /// Like [`ServerTls::accept`], but also compares the client certificate with the address of the connection,
    /// unless the flags disable this or the cluster secret has signed it.
    ///
    /// # Errors
    /// The same as for [`ServerTls::accept`].
    pub async fn accept_with_san_check<IO>(
        &self,
        io: IO,
        remote: IpAddr,
    ) -> Result<Accepted<IO>, Rejected>
    where
        IO: AsyncRead + AsyncWrite + Unpin,
    {
        let mut accepted = self.accept(io).await?;
        if self.info.skip_client_san_verify || accepted.trust.is_some() {
            return Ok(accepted);
        }
        let session = accepted.stream.get_ref().1;
        let certificate = session.peer_certificates().and_then(|all| all.first());
        if let Some(certificate) = certificate {
            let names = Certificate::names_in(certificate);
            let check = san::check_cert_san(&names, remote, &self.hosts, self.reverse_lookup);
            let checked = self
                .matches
                .check((remote, certificate.to_vec()), check)
                .await;
            let name = session.server_name().unwrap_or_default();
            accepted.san_match = Some(checked.map_err(|error| Rejected::of(name, error, &names))?);
        }
        Ok(accepted)
    }

    async fn handshake<IO>(
        &self,
        io: IO,
        server_name: &mut String,
    ) -> Result<Accepted<IO>, Rejected>
    where
        IO: AsyncRead + AsyncWrite + Unpin,
    {
        let failed = |name: &str, error: &io::Error| {
            Err(Rejected {
                is_silent: error.kind() == io::ErrorKind::UnexpectedEof,
                ..Rejected::because(name, go_errors::handshake(error))
            })
        };
        let start = match LazyConfigAcceptor::new(rustls::server::Acceptor::default(), io).await {
            Ok(start) => start,
            Err(error) => return failed("", &error),
        };
        start
            .client_hello()
            .server_name()
            .unwrap_or_default()
            .clone_into(server_name);
        let failure = Arc::new(VerifyFailure::default());
        let groups = start.client_hello().named_groups().unwrap_or_default();
        let material = self.current();
        let rules = material.rules.clone();
        let config = match self.config(material, &failure, groups) {
            Ok(config) => config,
            Err(error) => return Err(Rejected::because(server_name, error.to_string())),
        };
        let settled = start.into_stream(Arc::new(config)).into_fallible().await;
        let settled = match settled {
            Ok(stream) => Ok(stream),
            Err((error, io)) => {
                drain_rejected(io).await;
                Err(error)
            }
        };
        match settled {
            Ok(stream) => {
                let certificates = stream.get_ref().1.peer_certificates();
                let leaf = certificates.and_then(|all| all.first());
                let trust = (self.info.secret.as_ref())
                    .and_then(|it| it.trust_in(&rules?.trusted.secret_cas, leaf?));
                let common_name = leaf
                    .map(|certificate| Certificate::names_in(certificate).common_name)
                    .filter(|name| !name.is_empty());
                Ok(Accepted {
                    stream,
                    common_name,
                    trust,
                    san_match: None,
                })
            }
            Err(error) => match failure.take() {
                Some((failure, names)) => Err(Rejected::of(server_name, failure.text, &names)),
                None => failed(server_name, &error),
            },
        }
    }

    /// Builds the configuration for one handshake with a client that offers these groups.
    fn config(
        &self,
        material: Material,
        failure: &Arc<VerifyFailure>,
        groups: &[NamedGroup],
    ) -> Result<ServerConfig, TlsError> {
        let provider = key_exchange::in_order_of_client(&self.provider, groups);
        let builder = ServerConfig::builder_with_provider(Arc::new(provider))
            .with_protocol_versions(&cipher_suites::versions(
                self.info.min_version,
                self.info.max_version,
            ))
            .map_err(|error| TlsError::Library(error.to_string()))?;
        let builder = match material.rules {
            Some(rules) => builder.with_client_cert_verifier(Arc::new(ClientVerifier {
                rules,
                revoked: self.revoked(),
                failure: Arc::clone(failure),
            })),
            None => builder.with_no_client_auth(),
        };
        let resolver = Arc::new(SingleCertAndKey::from(material.key));
        let mut config = builder.with_cert_resolver(resolver);
        config.alpn_protocols.clone_from(&self.protocols);
        // A resumed session would skip the checks against files that have changed since.
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        Ok(config)
    }

    /// Reads the files again if they have changed.
    ///
    /// # Errors
    /// Why the new content cannot be used. The previous content stays in use.
    pub fn reload(&self) -> Result<(), TlsError> {
        let mut loaded = self.loaded.lock();
        self.refresh(&mut loaded)
    }

    fn refresh(&self, loaded: &mut Loaded) -> Result<(), TlsError> {
        let files = Files::read(&self.info, paths(&self.info))?;
        if files == loaded.files {
            return Ok(());
        }
        let material = make(&self.info, &self.provider, &files)?;
        *loaded = Loaded { files, material };
        tracing::info!(
            "cert-file" = self.info.cert_file,
            "trusted-ca-file" = self.info.trusted_ca_file,
            "read changed certificate files"
        );
        Ok(())
    }

    fn current(&self) -> Material {
        let mut loaded = self.loaded.lock();
        let fresh = self.refresh(&mut loaded);
        if let Err(error) = fresh {
            let message = match &error {
                TlsError::Open { .. } => {
                    "failed to find peer cert files; going on with those read before"
                }
                _ => "failed to create peer certificate; going on with the one read before",
            };
            tracing::warn!(
                "cert-file" = self.info.cert_file,
                "key-file" = self.info.key_file,
                error = %error,
                "{message}"
            );
        }
        loaded.material.clone()
    }

    /// Returns the revoked serial numbers, or `None` without a revocation list.
    fn revoked(&self) -> Option<Result<Arc<Revoked>, TlsError>> {
        let path = &self.info.crl_file;
        if path.is_empty() {
            return None;
        }
        let bytes = match load::read(path) {
            Ok(bytes) => bytes,
            Err(error) => return Some(Err(error)),
        };
        let mut crl = self.crl.lock();
        if let Some(serials) = crl.serials.as_ref().filter(|_| crl.bytes == bytes) {
            return Some(Ok(Arc::clone(serials)));
        }
        Some(load::revoked_serials(path, &bytes).map(|serials| {
            let serials = Arc::new(serials);
            *crl = Crl {
                bytes,
                serials: Some(Arc::clone(&serials)),
            };
            serials
        }))
    }
}

/// Reads and discards remaining input before it closes the connection. Closing a socket with unread data would reset
/// it, and the client would lose the TLS alert.
async fn drain_rejected<IO>(mut io: IO)
where
    IO: AsyncRead + AsyncWrite + Unpin,
{
    let read = async {
        io.shutdown().await?;
        let mut remaining_bytes = DRAIN_BYTES_MAX;
        let mut bytes = [0; 1024];
        while remaining_bytes > 0 {
            match io.read(&mut bytes).await? {
                0 => break,
                count => remaining_bytes = remaining_bytes.saturating_sub(count),
            }
        }
        Ok::<_, io::Error>(())
    };
    // The connection is closed in either case.
    let _over = tokio::time::timeout(DRAIN_TIMEOUT, read).await;
}

fn paths(info: &TlsInfo) -> Paths<'_> {
    (&info.cert_file, &info.key_file)
}

fn make(info: &TlsInfo, provider: &CryptoProvider, files: &Files) -> Result<Material, TlsError> {
    let key = files.key(info, paths(info), provider)?;
    let key = key.ok_or_else(|| TlsError::Library("a listener needs a certificate".into()))?;
    check_suites_fit(info, provider, &key)?;
    Ok(Material {
        key,
        rules: match info.asks_for_certificates() {
            true => Some(Arc::new(ClientVerifierConfig::new(files.trusted(info)?))),
            false => None,
        },
    })
}

/// A suite of TLS 1.2 works with one type of key.
fn check_suites_fit(
    info: &TlsInfo,
    provider: &CryptoProvider,
    key: &CertifiedKey,
) -> Result<(), TlsError> {
    let algorithm = key.key.algorithm();
    let mut suites = provider
        .cipher_suites
        .iter()
        .filter(|it| it.tls13().is_none());
    if info.cipher_suites.is_empty()
        || suites.any(|it| it.usable_for_signature_algorithm(algorithm))
    {
        return Ok(());
    }
    let text = format!(
        "no offered suite in --cipher-suites fits the {algorithm:?} key of the certificate, so TLS 1.2 cannot be used"
    );
    if info.max_version == Some(cipher_suites::Version::Tls12) {
        return Err(TlsError::Library(text));
    }
    tracing::warn!("{text}");
    Ok(())
}
