//! `cluster init`: orders empty members with `--join` to bootstrap a cluster.
//!
//! Such a member serves no gRPC, so the order is an HTTP request. The member keeps it for a few seconds only, and this
//! command repeats it until the cluster serves. Only one member gets the order, so that no two bootstraps compete.

use std::collections::BTreeMap;
use std::time::Duration;

use ferrite_cli::program::Invocation;
use ferrite_client::http1::Http1;
use serde::{Deserialize, Serialize};

use super::{printable, text};
use crate::connect_advice::explain;
use crate::console;
use crate::exit::{self, Failure};
use crate::session::Session;

const PATH: &str = "/ferrite/init";
/// Default time limit. The other members may still be starting.
const TIMEOUT: Duration = Duration::from_secs(30);
/// Time limit for one request. A member answers nothing in its first 2 s.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
/// Pause between two requests.
const PAUSE: Duration = Duration::from_millis(200);

/// The answer of a member that serves.
#[derive(Deserialize, Serialize)]
struct Cluster {
    #[serde(rename = "clusterID")]
    id: String,
    members: Vec<String>,
    /// Whether the member waited for a cluster when the command began.
    #[serde(skip_deserializing)]
    formed: bool,
}

/// `cluster init`.
pub async fn run(call: &Invocation) -> Result<(), Failure> {
    let session = &Session::open(call)?;
    let is_json = session.printer.wants_json()?;
    let (tls, endpoints) = (session.http_tls()?, session.members().await?);
    let mut init = Init {
        http: Http1 {
            tls: tls.as_deref(),
            timeout: REQUEST_TIMEOUT,
        },
        errors: BTreeMap::new(),
        wait: None,
    };
    let ended = tokio::time::timeout(
        session.command_timeout_or(TIMEOUT),
        init.at_first(endpoints),
    )
    .await;
    let cluster = ended.map_err(|_| {
        init.failure(match init.wait {
            Some(_) => "no cluster was formed in time",
            None => "no member answered in time; with --listen-client-http-urls, the endpoint must be that URL",
        })
    })??;
    let id = printable(&cluster.id);
    // With authentication, a member tells no names.
    let members = match &cluster.members[..] {
        [] => String::new(),
        names => format!(" with {}", printable(&names.join(", "))),
    };
    console::line(&if is_json {
        serde_json::json!(cluster).to_string()
    } else if cluster.formed {
        format!("Cluster {id} formed{members}")
    } else {
        format!("Cluster {id} exists already{members}; nothing was changed")
    });
    Ok(())
}

struct Init<'a> {
    http: Http1<'a>,
    /// Why the last request failed, by endpoint.
    errors: BTreeMap<String, String>,
    /// What the member that has the order waits for.
    wait: Option<String>,
}

impl Init<'_> {
    /// Gives the order at the first endpoint that answers and knows it.
    async fn at_first(&mut self, mut endpoints: Vec<String>) -> Result<Cluster, Failure> {
        while !endpoints.is_empty() {
            for endpoint in std::mem::take(&mut endpoints) {
                // The order itself is no probe: a member that does not answer in time may still receive it.
                if let Err(error) = self.http.get(&endpoint, "/livez").await {
                    self.errors.insert(endpoint.clone(), explain(&error));
                    endpoints.extend((!error.cause.is_permanent()).then_some(endpoint));
                } else if let Some(cluster) = self.at(&endpoint).await? {
                    return Ok(cluster);
                }
            }
            tokio::time::sleep(PAUSE).await;
        }
        Err(self.failure("no endpoint accepts the command"))
    }

    /// Repeats the order at one member until it serves. Returns `None` if the member does not know the order.
    async fn at(&mut self, endpoint: &str) -> Result<Option<Cluster>, Failure> {
        let mut formed = false;
        let failed = |message: String| Failure::new(exit::ERROR, message);
        loop {
            match self.http.post(endpoint, PATH).await {
                Ok(response) => {
                    self.errors.remove(endpoint);
                    let (status, said) =
                        (response.status(), printable(text(response.body()).trim()));
                    match status.as_u16() {
                        200 => {
                            let cluster: Cluster = serde_json::from_slice(response.body())
                                .map_err(|why| {
                                    failed(format!("{endpoint} names no cluster: {why}"))
                                })?;
                            return Ok(Some(Cluster { formed, ..cluster }));
                        }
                        202 => (formed, self.wait) = (true, Some(said)),
                        404 => {
                            let why = format!(
                                "{endpoint} does not know this command: it needs a member of Ferrite with --join"
                            );
                            self.errors.insert(endpoint.to_owned(), why);
                            return Ok(None);
                        }
                        409 => return Err(failed(format!("{endpoint} refuses: {said}"))),
                        503 => self.wait = Some(said),
                        _ => return Err(failed(format!("{endpoint} answers {status}: {said}"))),
                    }
                }
                // The member closes its connections when it begins to serve.
                Err(error) => {
                    self.errors.insert(endpoint.to_owned(), explain(&error));
                }
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    fn failure(&self, message: &str) -> Failure {
        let lines: Vec<_> = self.errors.values().chain(&self.wait).cloned().collect();
        Failure {
            cause: (!lines.is_empty()).then(|| lines.join("\n")),
            ..Failure::new(exit::ERROR, message)
        }
    }
}
