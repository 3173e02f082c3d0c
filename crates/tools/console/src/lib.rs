//! `etcdctl console`: a page that shows an etcd cluster, served to the browser of one user.
//!
//! [`Console`] listens on the user's machine. `access` accepts only requests with the secret path, `page` contains the
//! files of the page, and `api` converts requests of etcd's JSON API to gRPC calls. `members` connects to single
//! members. The page itself is in `src/page`: plain HTML, CSS and JavaScript modules, without a build step.
//!
//! This crate does not interpret keys or values. It writes to the cluster only if [`Options::write`] is set.

mod access;
mod api;
mod codec;
mod findings;
mod kubernetes;
mod load;
mod members;
mod page;
mod service;
mod usage;
mod waits;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use ferrite_client::Client;
use ferrite_client::tls::ClientTls;
use ferrite_net::http1;
use hyper::service::service_fn;
use tokio::net::TcpListener;
use tokio::sync::mpsc;

use access::Access;
use members::Members;
use service::Service;

/// The name under which the client of a console should call the members.
pub const USER_AGENT: &str = "etcdctl-console";

/// Settings of a [`Console`].
#[derive(Clone, Debug)]
pub struct Options {
    /// The address to listen on. Port 0 selects a free port.
    pub listen: SocketAddr,
    /// Whether the page may change keys.
    pub write: bool,
    /// The name of the user that the client is logged in as.
    pub user: Option<String>,
    /// The endpoints that the user gave. They are used if the client URLs of a member do not respond.
    pub endpoints: Vec<String>,
    /// The TLS configuration for HTTP/1, the only protocol of a member that waits.
    pub http_tls: Option<Arc<ClientTls>>,
}

/// A page that is ready to be served.
#[derive(Debug)]
pub struct Console {
    listener: TcpListener,
    service: Arc<Service>,
    entered: mpsc::UnboundedReceiver<()>,
}

impl Console {
    /// Listens on the address in the options.
    ///
    /// # Errors
    /// The operating system refuses the address, or cannot provide random numbers.
    pub async fn bind(client: Client, options: Options) -> io::Result<Self> {
        let listener = TcpListener::bind(options.listen).await?;
        let (entered_tx, entered) = mpsc::unbounded_channel();
        let access = Access::new(listener.local_addr()?, entered_tx)?;
        let members = Members::new(client.clone(), options.endpoints.clone());
        let service = Arc::new(Service {
            access,
            client,
            members,
            options,
        });
        Ok(Self {
            listener,
            service,
            entered,
        })
    }

    /// Returns the address of the page. It has a token, which is valid for one browser.
    #[must_use]
    pub fn address(&self) -> String {
        self.service.access.address()
    }

    /// Serves the page until the future is dropped. Each time a browser uses the token, `renewed` receives the next
    /// address.
    ///
    /// # Errors
    /// The listener failed.
    pub async fn serve(mut self, mut renewed: impl FnMut(&str)) -> io::Result<()> {
        loop {
            tokio::select! {
                accepted = self.listener.accept() => match accepted {
                    Ok((stream, _)) => {
                        let service = Arc::clone(&self.service);
                        let service = service_fn(move |request| {
                            let service = Arc::clone(&service);
                            async move { service.respond(request).await }
                        });
                        // An error affects only this connection, and the browser opens another one.
                        tokio::spawn(http1::Server::default().serve_client(stream, service));
                    }
                    Err(error) if is_transient(&error) => {}
                    Err(error) => return Err(error),
                },
                Some(()) = self.entered.recv() => renewed(&self.service.access.address()),
            }
        }
    }
}

/// Whether the error concerns only the connection that was being accepted.
fn is_transient(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::ConnectionAborted
            | io::ErrorKind::ConnectionReset
            | io::ErrorKind::Interrupted
    )
}
