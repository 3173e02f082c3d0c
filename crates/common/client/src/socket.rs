//! Opens the plain socket of a connection: TCP, directly or through an HTTP proxy, or a unix socket.

use std::io;

use ferrite_net::BoxedIo;
use tokio::net::{TcpStream, UnixStream};

use crate::connect_error::ConnectCause;
use crate::endpoint::{Address, Endpoint};
use crate::http_proxy;
use crate::observer::{ClientEvent, Observer};

/// Why a connection failed, with the reason in words.
pub(crate) type Failure = (ConnectCause, String);

/// Connects to an endpoint.
pub(crate) async fn open(endpoint: &Endpoint, observer: &Observer) -> Result<BoxedIo, Failure> {
    match &endpoint.address {
        Address::Tcp(authority) => Ok(Box::new(open_tcp(authority.as_str(), observer).await?)),
        Address::Unix(path) => match UnixStream::connect(path).await {
            Ok(stream) => Ok(Box::new(stream)),
            Err(error) => Err(failure(&error)),
        },
        Address::Unusable { reason, .. } => {
            Err((ConnectCause::InvalidAddress, (*reason).to_owned()))
        }
    }
}

async fn open_tcp(target: &str, observer: &Observer) -> Result<TcpStream, Failure> {
    if let Some(proxy) = http_proxy::of_environment(target) {
        return proxy.connect(target).await.map_err(|e| failure(&e));
    }
    let addresses = ferrite_net::resolve(target)
        .await
        .map_err(|error| (ConnectCause::UnknownHost, error.to_string()))?;
    observer.notify(|| ClientEvent::Resolved {
        target: target.to_owned(),
        addresses: addresses.clone(),
    });
    ferrite_net::dial_addresses(&addresses, None)
        .await
        .map_err(|error| failure(&error))
}

fn failure(error: &io::Error) -> Failure {
    let cause = match error.kind() {
        // A unix socket that does not exist has no server either.
        io::ErrorKind::ConnectionRefused | io::ErrorKind::NotFound => ConnectCause::Refused,
        io::ErrorKind::TimedOut => ConnectCause::Timeout,
        _ => ConnectCause::Other,
    };
    (cause, error.to_string())
}
