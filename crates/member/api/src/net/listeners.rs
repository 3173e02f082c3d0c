//! Binds the sockets for clients and metrics, and defines their security and traffic.

use ferrite_settings::listeners::{Settings, SocketOptions};
use std::convert::Infallible;
use std::net::TcpListener;
use std::os::fd::AsFd as _;
use std::os::unix::fs::FileTypeExt;
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use ferrite_net::ListenOptions;
use ferrite_tls::{ServerTls, TlsInfo};
use tokio::io::Interest;

use ferrite_settings::urls::Url;

/// Whether a listener accepts clear text, TLS or both.
#[derive(Debug, Default)]
pub struct TransportSecurity {
    /// Clear text is accepted.
    pub plain: bool,
    /// TLS settings. If clear text is accepted too, the first byte of a connection decides.
    pub tls: Option<Arc<ServerTls>>,
}

/// What a listener serves.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Traffic {
    /// gRPC and HTTP.
    GrpcAndHttp,
    /// Only gRPC.
    Grpc,
    /// Only HTTP.
    Http,
    /// Only metrics and health checks.
    Metrics,
}

impl Traffic {
    /// Returns the name used in the log.
    pub fn name(self) -> &'static str {
        match self {
            Traffic::GrpcAndHttp => "grpc+http",
            Traffic::Grpc => "grpc",
            Traffic::Http => "http",
            Traffic::Metrics => "metrics",
        }
    }
}

/// A bound listener.
#[derive(Debug)]
pub enum Listener {
    /// A TCP listener.
    Tcp(TcpListener),
    /// A Unix socket listener and its file.
    Unix(UnixListener, SocketFile),
}

impl Listener {
    /// Registers a copy of the listener with the current runtime.
    ///
    /// # Errors
    /// Returns the system's error.
    pub fn clone_for_runtime(&self) -> std::io::Result<ferrite_net::Listener> {
        Ok(match self {
            Listener::Tcp(listener) => {
                let listener = listener.try_clone()?;
                listener.set_nonblocking(true)?;
                tokio::net::TcpListener::from_std(listener)?.into()
            }
            Listener::Unix(listener, _) => {
                let listener = listener.try_clone()?;
                listener.set_nonblocking(true)?;
                ferrite_net::Listener::Unix(tokio::net::UnixListener::from_std(listener)?)
            }
        })
    }

    /// Calls `arrived` whenever connections arrive, and leaves them in the accept queue.
    ///
    /// # Errors
    /// Returns the system's error.
    pub async fn watch_accept_queue(&self, arrived: impl Fn()) -> std::io::Result<Infallible> {
        let socket = match self {
            Listener::Tcp(listener) => listener.as_fd(),
            Listener::Unix(listener, _) => listener.as_fd(),
        };
        // Each new connection makes a listening socket readable again. Tokio offers that wait only for streams.
        let socket = std::net::TcpStream::from(socket.try_clone_to_owned()?);
        socket.set_nonblocking(true)?;
        let socket = tokio::net::TcpStream::from_std(socket)?;
        let report = || {
            arrived();
            Err(std::io::ErrorKind::WouldBlock.into())
        };
        socket.async_io(Interest::READABLE, report).await
    }

    /// Registers the listener with the current runtime. For a Unix socket, also returns the guard of its file.
    ///
    /// # Errors
    /// Returns the system's error.
    pub fn for_runtime(self) -> std::io::Result<(ferrite_net::Listener, Option<SocketFile>)> {
        let listener = self.clone_for_runtime()?;
        Ok(match self {
            Listener::Tcp(_) => (listener, None),
            Listener::Unix(_, file) => (listener, Some(file)),
        })
    }
}

/// The file of a Unix socket. Dropping it removes the file.
#[derive(Debug)]
pub struct SocketFile(PathBuf);

impl Drop for SocketFile {
    fn drop(&mut self) {
        // If this fails, the next start removes the file.
        let _left = std::fs::remove_file(&self.0);
    }
}

/// A bound listener with its settings.
#[derive(Debug)]
pub struct BoundListener {
    /// The socket.
    pub listener: Listener,
    /// Its address, for the log.
    pub address: String,
    /// Whether it accepts clear text, TLS or both.
    pub security: Arc<TransportSecurity>,
    /// What it serves.
    pub traffic: Traffic,
}

/// Binds the addresses for clients. Two URLs with the same address share a socket.
///
/// # Errors
/// Fails with etcd's message if the settings are invalid or an address cannot be bound.
pub fn bind_client_listeners(
    urls: &[Url],
    settings: &Settings,
    info: &TlsInfo,
) -> Result<Vec<BoundListener>, String> {
    for url in urls.iter().chain(&settings.http) {
        if url.is_encrypted() {
            if info.is_empty() {
                return Err(format!(
                    "TLS key/cert (--cert-file, --key-file) must be provided for client url {url} with HTTPS scheme"
                ));
            }
            continue;
        }
        if !info.is_empty() {
            tracing::warn!(
                "client-url" = %url,
                "scheme is http or unix while key and cert files are present; ignoring key and cert files"
            );
        }
        if info.client_cert_auth {
            tracing::warn!(
                "client-url" = %url,
                "scheme is http or unix while --client-cert-auth is enabled; ignoring client cert auth for this URL"
            );
        }
    }
    if let Some(url) = settings
        .http
        .iter()
        .find(|http| urls.iter().any(|url| same_address(url, http)))
    {
        return Err(format!(
            "cannot bind both --listen-client-urls and --listen-client-http-urls on the same url {url}"
        ));
    }
    let traffic = if settings.http.is_empty() {
        Traffic::GrpcAndHttp
    } else {
        Traffic::Grpc
    };
    let mut ports = bind_all(urls, traffic, settings.sockets, info)?;
    ports.extend(bind_all(
        &settings.http,
        Traffic::Http,
        settings.sockets,
        info,
    )?);
    Ok(ports)
}

/// Binds the addresses for metrics.
///
/// # Errors
/// Fails with etcd's message if the settings are invalid or an address cannot be bound.
pub fn bind_metrics_listeners(
    settings: &Settings,
    info: &TlsInfo,
) -> Result<Vec<BoundListener>, String> {
    if info.is_empty() && settings.metrics.iter().any(Url::is_encrypted) {
        return Err(
            "client TLS key/cert (--cert-file, --key-file) must be provided for metrics secure url"
                .into(),
        );
    }
    bind_all(&settings.metrics, Traffic::Metrics, settings.sockets, info)
}

fn same_address(a: &Url, b: &Url) -> bool {
    a.address == b.address && a.is_socket() == b.is_socket()
}

fn bind_all(
    urls: &[Url],
    traffic: Traffic,
    options: SocketOptions,
    info: &TlsInfo,
) -> Result<Vec<BoundListener>, String> {
    let tls = if urls.iter().any(Url::is_encrypted) {
        let tls = ServerTls::new(info, &["h2", "http/1.1"]).map_err(|error| error.to_string())?;
        let tls = tls.with_reverse_lookup(ferrite_net::reverse::names_of);
        Some(Arc::new(tls))
    } else {
        None
    };
    let mut addresses: Vec<(&Url, TransportSecurity)> = Vec::new();
    for url in urls {
        let known = addresses
            .iter_mut()
            .find(|(known, _)| same_address(known, url));
        let security = match known {
            Some((_, security)) => security,
            None => {
                addresses.push((url, TransportSecurity::default()));
                match addresses.last_mut() {
                    Some((_, security)) => security,
                    None => continue,
                }
            }
        };
        if url.is_encrypted() {
            security.tls.clone_from(&tls);
        } else {
            security.plain = true;
        }
    }
    addresses
        .into_iter()
        .map(|(url, security)| {
            let (listener, address) = bind_url(url, urls, options)?;
            Ok(BoundListener {
                listener,
                address,
                security: Arc::new(security),
                traffic,
            })
        })
        .collect()
}

/// Binds the address or the Unix socket of `url`, which is one of `listed`. Also returns its name for the log, with the
/// port that the system chose.
///
/// # Errors
/// Returns the system's error with the address, formatted as in Go.
pub fn bind_url(
    url: &Url,
    listed: &[Url],
    options: SocketOptions,
) -> Result<(Listener, String), String> {
    if url.is_socket() {
        return Ok((bind_path(&url.address)?, url.address.clone()));
    }
    let options = ListenOptions {
        reuse_port: options.reuse_port,
        single_family: listed.iter().any(|other| splits_port(url, other)),
    };
    let listener = ferrite_net::listen(&url.address, options).map_err(|error| error.to_string())?;
    let address = listener
        .local_addr()
        .map_or_else(|error| error.to_string(), |address| address.to_string());
    Ok((Listener::Tcp(listener), address))
}

/// Whether two URLs have the same port in different address families. A wildcard must then leave the other family free.
fn splits_port(a: &Url, b: &Url) -> bool {
    let (Some((host_a, port_a)), Some((host_b, port_b))) = (a.host_port(), b.host_port()) else {
        return false;
    };
    port_a == port_b && port_a != 0 && host_a.contains(':') != host_b.contains(':')
}

/// Binds a Unix socket. Replaces a socket left by a previous process, but no other kind of file.
///
/// # Errors
/// Returns the system's error with the path, formatted as in Go.
pub fn bind_path(path: &str) -> Result<Listener, String> {
    let failed = |error: &std::io::Error| {
        let text = match error.kind() {
            std::io::ErrorKind::AddrInUse => "address already in use".to_owned(),
            std::io::ErrorKind::NotFound => "no such file or directory".to_owned(),
            std::io::ErrorKind::PermissionDenied => "permission denied".to_owned(),
            _ => error.to_string(),
        };
        format!("listen unix {path}: bind: {text}")
    };
    let left = std::fs::symlink_metadata(Path::new(path));
    if left.is_ok_and(|left| left.file_type().is_socket()) {
        std::fs::remove_file(path).map_err(|error| failed(&error))?;
    }
    let listener = UnixListener::bind(path).map_err(|error| failed(&error))?;
    Ok(Listener::Unix(listener, SocketFile(path.into())))
}
