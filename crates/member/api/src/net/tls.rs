//! This member's TLS settings: builds them from flags, creates self-signed certificates and secures connections
//! between members.

use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::sync::Arc;

use ferrite_net::{HostsFile, Remote, Socket};
use ferrite_peer::{
    Acceptor, BoxFuture, BoxedIo, Connector, Dialed, Dialer, PeerUrl, PlainAcceptor,
    PlainConnector, RejectedConnection,
};
use ferrite_tls::{
    ClientTls, HANDSHAKE_TIMEOUT, MemberStream, ServerTls, TlsError, TlsInfo, looks_like_tls,
    self_signed,
};

use ferrite_settings::tls::Settings;
use ferrite_settings::urls::Url;

/// The ALPN protocol between members.
const PEER_PROTOCOL: &str = "http/1.1";

/// Returns the TLS settings for members: those of the flags, or a self-signed certificate with `--peer-auto-tls`.
///
/// # Errors
/// Fails if a certificate cannot be created.
pub fn for_peers(
    settings: &Settings,
    data_dir: &Path,
    listen: &[Url],
) -> Result<TlsInfo, TlsError> {
    if settings.peer_auto && !settings.peer.is_empty() {
        tracing::warn!("ignoring peer auto TLS since certs given");
    }
    let info = if settings.peer_auto && settings.peer.is_empty() {
        self_signed_info(
            settings,
            &data_dir.join("fixtures/peer"),
            listen,
            &settings.peer,
        )?
    } else {
        settings.peer.clone()
    };
    if !info.is_empty() {
        log_tls_info("starting with peer TLS", &info);
    }
    for url in listen.iter().filter(|url| !url.is_encrypted()) {
        if !info.is_empty() {
            tracing::warn!(
                "peer-url" = %url,
                "scheme is HTTP while key and cert files are present; ignoring key and cert files"
            );
        }
        if info.client_cert_auth {
            tracing::warn!(
                "peer-url" = %url,
                "scheme is HTTP while --peer-client-cert-auth is enabled; ignoring client cert auth for this URL"
            );
        }
    }
    Ok(info)
}

/// Returns the TLS settings for clients: those of the flags, or a self-signed certificate with `--auto-tls`.
///
/// # Errors
/// Fails if a certificate cannot be created.
pub fn for_clients(
    settings: &Settings,
    data_dir: &Path,
    listen: &[Url],
) -> Result<TlsInfo, TlsError> {
    if settings.client_auto && !settings.client.is_empty() {
        tracing::warn!("ignoring client auto TLS since certs given");
    }
    let info = if settings.client_auto && settings.client.is_empty() {
        self_signed_info(
            settings,
            &data_dir.join("fixtures/client"),
            listen,
            &settings.client,
        )?
    } else {
        settings.client.clone()
    };
    if !info.is_empty() {
        log_tls_info("starting with client TLS", &info);
    }
    Ok(info)
}

/// Creates a self-signed certificate. As in etcd, only the TLS versions and cipher suites of the other flags
/// apply: no client could have a certificate that this member trusts.
fn self_signed_info(
    settings: &Settings,
    dir: &Path,
    listen: &[Url],
    given: &TlsInfo,
) -> Result<TlsInfo, TlsError> {
    let hosts: Vec<String> = listen
        .iter()
        .filter(|url| !url.is_socket())
        .map(|url| url.address.clone())
        .collect();
    let made = self_signed(dir, &hosts, settings.validity_years)?;
    Ok(TlsInfo {
        cipher_suites: given.cipher_suites.clone(),
        min_version: given.min_version,
        max_version: given.max_version,
        ..made
    })
}

fn log_tls_info(message: &str, info: &TlsInfo) {
    tracing::info!(
        "tls-info" = %info,
        "cipher-suites" = ?info.cipher_suites,
        "{message}"
    );
}

/// Returns the acceptor for a peer URL. With `takes_plain`, the first byte of a connection decides whether it has TLS.
///
/// # Errors
/// Fails with etcd's message if the certificates are invalid.
pub fn peer_acceptor(
    url: &Url,
    takes_plain: bool,
    address: &str,
    info: &TlsInfo,
    hosts: &HostsFile,
) -> Result<Arc<dyn Acceptor>, String> {
    if !url.is_encrypted() {
        return Ok(Arc::new(PlainAcceptor));
    }
    if info.is_empty() {
        return Err(format!(
            "cannot listen on TLS for {address}: KeyFile and CertFile are not presented"
        ));
    }
    let tls = ServerTls::new(info, &[PEER_PROTOCOL]).map_err(|error| error.to_string())?;
    let tls = tls
        .with_reverse_lookup(ferrite_net::reverse::names_of)
        .with_hosts_file(hosts.clone());
    Ok(Arc::new(TlsAcceptor { tls, takes_plain }))
}

/// Returns the dialer for other members. `from` is the local address to connect from.
///
/// # Errors
/// Fails with etcd's message if the certificates are invalid.
pub fn peer_dialer(
    info: &TlsInfo,
    from: Option<IpAddr>,
    hosts: HostsFile,
) -> Result<Dialer, String> {
    let tls = ClientTls::new(info, &[]).map_err(|error| error.to_string())?;
    let plain = PlainConnector { from, hosts };
    Ok(Dialer(Arc::new(TlsConnector { tls, plain })))
}

struct TlsAcceptor {
    tls: ServerTls,
    takes_plain: bool,
}

/// Whether a caller begins with clear text. The handshake reports a caller that is silent or gone.
async fn begins_plain(socket: &Socket) -> bool {
    let Socket::Tcp(stream) = socket else {
        return false;
    };
    let mut first = [0];
    let peeked = tokio::time::timeout(HANDSHAKE_TIMEOUT, stream.peek(&mut first)).await;
    matches!(peeked, Ok(Ok(1))) && !looks_like_tls(first[0])
}

impl Acceptor for TlsAcceptor {
    fn accept(
        &self,
        stream: Socket,
        remote: Remote,
    ) -> BoxFuture<'_, Result<BoxedIo, RejectedConnection>> {
        Box::pin(async move {
            if self.takes_plain && begins_plain(&stream).await {
                return Ok(Box::new(stream) as BoxedIo);
            }
            let accepted = match remote {
                Remote::Tcp(address) => self.tls.accept_with_san_check(stream, address.ip()).await,
                // A Unix socket has no address that the certificate could be checked against.
                Remote::Unix => self.tls.accept(stream).await,
            };
            match accepted {
                Ok(accepted) => Ok(Box::new(MemberStream::from(accepted)) as BoxedIo),
                Err(why) => Err(RejectedConnection {
                    log_at_debug: why.is_silent,
                    error: why.error,
                    server_name: why.server_name,
                    names: why.names,
                }),
            }
        })
    }

    /// All members connect again at each step of a rotation. So the last step finds no member that still shows the old secret,
    /// whose connection its caller would have to cut in the middle of a message.
    fn outdated(&self) -> BoxFuture<'static, ()> {
        match &self.tls.info().secret {
            Some(secret) => Box::pin(secret.file.changed()),
            None => Box::pin(std::future::pending()),
        }
    }
}

struct TlsConnector {
    tls: ClientTls,
    plain: PlainConnector,
}

impl Connector for TlsConnector {
    fn listed_addresses(&self, url: &PeerUrl) -> Vec<SocketAddr> {
        self.plain.listed_addresses(url)
    }

    fn connect<'a>(&'a self, url: &'a PeerUrl) -> BoxFuture<'a, std::io::Result<Dialed>> {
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
