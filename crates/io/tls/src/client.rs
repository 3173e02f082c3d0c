//! The client side of TLS: handshakes with servers.

use std::fmt;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use parking_lot::Mutex;
use rustls::ClientConfig;
use rustls::client::Resumption;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::ServerName;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use tokio::io::{AsyncRead, AsyncWrite, BufReader, ReadBuf};
use tokio_rustls::TlsConnector;

use crate::error::TlsError;
use crate::failure::reworded;
use crate::files::{Files, Paths};
use crate::info::TlsInfo;
use crate::secret::{Port, Trust};
use crate::verify::{ServerVerifier, ServerVerifierConfig, VerifyFailure};
use crate::{cipher_suites, go_errors};

/// Bytes that one system call reads. The TLS library would ask for a quarter of a record at a time.
const READ_BYTES: usize = 32 << 10;

#[derive(Clone)]
struct Material {
    key: Option<Arc<CertifiedKey>>,
    rules: Arc<ServerVerifierConfig>,
}

/// TLS configuration for outgoing connections. The files are read again for every connection. If the certificate and
/// key are invalid or incomplete, the last valid pair stays in use.
pub struct ClientTls {
    info: TlsInfo,
    provider: Arc<CryptoProvider>,
    protocols: Vec<Vec<u8>>,
    loaded: Mutex<(Files, Material)>,
}

impl fmt::Debug for ClientTls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ClientTls({})", self.info)
    }
}

impl ClientTls {
    /// Reads the files and checks the flags. `protocols` are offered through ALPN in order of preference.
    ///
    /// # Errors
    /// [`TlsError`].
    pub fn new(info: &TlsInfo, protocols: &[&str]) -> Result<Self, TlsError> {
        if !info.is_empty() {
            info.check()?;
        }
        let provider = Arc::new(cipher_suites::provider(&info.cipher_suites)?);
        let files = Files::read(info, client_cert_paths(info))?;
        let material = make(info, &provider, &files)?;
        Ok(ClientTls {
            info: info.clone(),
            provider,
            protocols: protocols.iter().map(|p| p.as_bytes().to_vec()).collect(),
            loaded: Mutex::new((files, material)),
        })
    }

    /// Performs a handshake with a server. `host` is a name or an address. The caller sets the timeout.
    ///
    /// # Errors
    /// The reason for the failure, in Go's wording. [`FailureKind::of`](crate::FailureKind::of) returns its cause.
    pub async fn connect<IO>(&self, host: &str, io: IO) -> io::Result<ClientStream<IO>>
    where
        IO: AsyncRead + AsyncWrite + Unpin,
    {
        let host = match self.info.server_name.as_str() {
            "" => host,
            name => name,
        };
        let refused = |text: String| io::Error::new(io::ErrorKind::InvalidData, text);
        let name = ServerName::try_from(host.to_owned())
            .map_err(|_| refused(format!("x509: no certificate can be valid for {host:?}")))?;
        let failure = Arc::new(VerifyFailure::default());
        let material = self.current();
        let rules = Arc::clone(&material.rules);
        let config = self
            .config(material, host, &failure)
            .map_err(|error| refused(error.to_string()))?;
        let io = BufReader::with_capacity(READ_BYTES, io);
        match TlsConnector::from(Arc::new(config)).connect(name, io).await {
            Ok(stream) => Ok(ClientStream {
                trust: self.info.secret.as_ref().and_then(|secret| {
                    (secret.holder.port() == Port::Peer).then_some(())?;
                    let leaf = stream.get_ref().1.peer_certificates()?.first()?;
                    secret.trust_in(&rules.trusted.secret_cas, leaf)
                }),
                stream: Box::new(stream),
                has_read: false,
            }),
            Err(error) => Err(match failure.take() {
                Some((failure, _)) => io::Error::new(error.kind(), failure),
                None => reworded(&error, go_errors::handshake(&error)),
            }),
        }
    }

    fn config(
        &self,
        material: Material,
        host: &str,
        failure: &Arc<VerifyFailure>,
    ) -> Result<ClientConfig, TlsError> {
        let verifier = ServerVerifier {
            rules: material.rules,
            host: host.to_owned(),
            failure: Arc::clone(failure),
        };
        let builder = ClientConfig::builder_with_provider(Arc::clone(&self.provider))
            .with_protocol_versions(&cipher_suites::versions(
                self.info.min_version,
                self.info.max_version,
            ))
            .map_err(|error| TlsError::Library(error.to_string()))?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier));
        let mut config = match material.key {
            Some(key) => builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(key))),
            None => builder.with_no_client_auth(),
        };
        config.alpn_protocols.clone_from(&self.protocols);
        config.resumption = Resumption::disabled();
        Ok(config)
    }

    fn current(&self) -> Material {
        let mut loaded = self.loaded.lock();
        let fresh = Files::read(&self.info, client_cert_paths(&self.info)).and_then(|files| {
            if files != loaded.0 {
                let material = make(&self.info, &self.provider, &files)?;
                *loaded = (files, material);
            }
            Ok(())
        });
        if let Err(error) = fresh {
            let message = match &error {
                TlsError::Open { .. } => {
                    "failed to find client cert files; going on with those read before"
                }
                _ => "failed to create client certificate; going on with the one read before",
            };
            let (cert, key) = client_cert_paths(&self.info);
            tracing::warn!("cert-file" = cert, "key-file" = key, error = %error, "{message}");
        }
        loaded.1.clone()
    }
}

/// Returns the paths of the client certificate and its key.
fn client_cert_paths(info: &TlsInfo) -> Paths<'_> {
    if info.client_cert_file.is_empty() {
        (&info.cert_file, &info.key_file)
    } else {
        (&info.client_cert_file, &info.client_key_file)
    }
}

fn make(info: &TlsInfo, provider: &CryptoProvider, files: &Files) -> Result<Material, TlsError> {
    Ok(Material {
        key: files.key(info, client_cert_paths(info), provider)?,
        rules: Arc::new(ServerVerifierConfig {
            trusted: files.trusted(info)?,
            skip: info.insecure_skip_verify || info.self_signed,
        }),
    })
}

/// An encrypted connection whose errors use Go's wording. In TLS 1.3, a server's rejection of the client certificate
/// arrives only with the first read.
///
/// When dropped, it sends `close_notify` if the socket accepts it without blocking, so that the server sees a regular
/// end of the connection.
#[derive(Debug)]
pub struct ClientStream<IO: AsyncRead + AsyncWrite + Unpin> {
    stream: Box<tokio_rustls::client::TlsStream<BufReader<IO>>>,
    /// Whether any data has been read.
    has_read: bool,
    /// Set between members, if the cluster secret has signed the certificate of the server. A tool leaves the closing to its member.
    trust: Option<Trust>,
}

impl<IO: AsyncRead + AsyncWrite + Unpin> Drop for ClientStream<IO> {
    fn drop(&mut self) {
        send_close_notify(&mut self.stream);
    }
}

/// Sends `close_notify` if the socket accepts it without blocking.
pub(crate) fn send_close_notify<S: AsyncWrite + Unpin>(stream: &mut S) {
    let mut cx = Context::from_waker(Waker::noop());
    let _taken = Pin::new(stream).poll_shutdown(&mut cx);
}

impl<IO: AsyncRead + AsyncWrite + Unpin> ClientStream<IO> {
    /// No byte passes once the secret of the server is dropped.
    fn check_trust(&mut self) -> io::Result<()> {
        match self.trust.as_mut().is_some_and(Trust::has_ended) {
            true => Err(io::Error::new(
                io::ErrorKind::ConnectionAborted,
                "tls: the cluster secret of the server is dropped",
            )),
            false => Ok(()),
        }
    }

    /// A server that rejects us closes while we still write. Until something was read, report such a write as
    /// successful: the next read returns the server's alert.
    fn defer_write_error<T>(
        &self,
        cx: &Context<'_>,
        result: Poll<io::Result<T>>,
        believed: T,
    ) -> Poll<io::Result<T>> {
        match result {
            Poll::Ready(Err(error))
                if !self.has_read
                    && matches!(
                        error.kind(),
                        io::ErrorKind::BrokenPipe | io::ErrorKind::ConnectionReset
                    ) =>
            {
                cx.waker().wake_by_ref();
                Poll::Ready(Ok(believed))
            }
            result => with_go_message(result),
        }
    }
}

pub(crate) fn with_go_message<T>(result: Poll<io::Result<T>>) -> Poll<io::Result<T>> {
    result.map_err(|error| {
        let text = match error.kind() {
            io::ErrorKind::UnexpectedEof => "unexpected EOF".to_owned(),
            _ => go_errors::handshake(&error),
        };
        reworded(&error, text)
    })
}

impl<IO: AsyncRead + AsyncWrite + Unpin> AsyncRead for ClientStream<IO> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.check_trust()?;
        let result = with_go_message(Pin::new(&mut self.stream).poll_read(cx, buf));
        self.has_read |= result.is_ready();
        result
    }
}

impl<IO: AsyncRead + AsyncWrite + Unpin> AsyncWrite for ClientStream<IO> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.check_trust()?;
        let result = Pin::new(&mut self.stream).poll_write(cx, buf);
        self.defer_write_error(cx, result, buf.len())
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let result = Pin::new(&mut self.stream).poll_flush(cx);
        self.defer_write_error(cx, result, ())
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.check_trust()?;
        let result = Pin::new(&mut self.stream).poll_write_vectored(cx, bufs);
        let all = bufs.iter().map(|buf| buf.len()).sum();
        self.defer_write_error(cx, result, all)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }
}
