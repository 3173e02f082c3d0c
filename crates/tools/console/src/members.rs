//! Connects to single members, which are found by their IDs.

use std::collections::BTreeMap;
use std::time::Duration;

use ferrite_client::http1::Http1;
use ferrite_client::status_reader::{find, members_with_data, read_all};
use ferrite_client::tls::ClientTls;
use ferrite_client::{Client, Status, is_local_deadline, metrics, pb};
use futures_util::future::join_all;
use parking_lot::Mutex;

/// Time limit for a call to one member. The member may have stopped.
pub const MEMBER_TIMEOUT: Duration = Duration::from_secs(2);
/// Time limit for the first response of a member.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// The members of the cluster.
#[derive(Debug)]
pub struct Members {
    client: Client,
    endpoints: Vec<String>,
    /// Members that have responded, by their IDs.
    known: Mutex<BTreeMap<u64, Member>>,
}

/// A member and the address at which it responds.
#[derive(Clone, Debug)]
pub struct Member {
    /// A client for this member only.
    pub client: Client,
    endpoint: String,
}

impl Members {
    /// Finds members through this client. A member's URLs in the member list are tried first, and then these endpoints:
    /// the URLs may be unreachable from this machine, for example those of containers.
    pub fn new(client: Client, endpoints: Vec<String>) -> Self {
        Self {
            client,
            endpoints,
            known: Mutex::default(),
        }
    }

    /// Finds a member by its ID in decimal digits.
    ///
    /// # Errors
    /// The member does not respond, or there is none with this ID.
    pub async fn find(&self, id: &str) -> Result<Member, Status> {
        let id: u64 = id
            .parse()
            .map_err(|_| Status::invalid_argument("a member ID is a number"))?;
        if let Some(member) = self.known.lock().get(&id) {
            return Ok(member.clone());
        }
        let member = self.list().await?.into_iter().find(|m| m.id == id);
        let member = member.ok_or_else(|| Status::not_found("the cluster has no such member"))?;
        self.connect(member).await
    }

    /// Returns each member that has data with its name, or why it cannot be reached.
    ///
    /// # Errors
    /// No member responds with the list of members.
    pub async fn all(&self) -> Result<Vec<(String, Result<Member, Status>)>, Status> {
        let list = members_with_data(self.list().await?);
        let members = list.into_iter().map(async |member| {
            let name = match member.name.as_str() {
                "" => format!("member {:x}", member.id),
                name => name.to_owned(),
            };
            (name, self.connect(member).await)
        });
        Ok(join_all(members).await)
    }

    /// Returns the list of members.
    ///
    /// # Errors
    /// No member responds with it.
    pub async fn list(&self) -> Result<Vec<pb::Member>, Status> {
        self.client.known_members().await
    }

    /// Finds the address at which a listed member responds.
    ///
    /// # Errors
    /// It does not respond.
    pub async fn connect(&self, member: pb::Member) -> Result<Member, Status> {
        let id = member.id;
        if let Some(member) = self.known.lock().get(&id) {
            return Ok(member.clone());
        }
        if member.client_urls.is_empty() {
            return Err(Status::unavailable("it has not started yet"));
        }
        let found = self.reach(id, member.client_urls).await?;
        self.known.lock().insert(id, found.clone());
        Ok(found)
    }

    /// Requests the status at all addresses, and returns the first address at which this member responds.
    async fn reach(&self, id: u64, urls: Vec<String>) -> Result<Member, Status> {
        let clients = urls
            .iter()
            .chain(&self.endpoints)
            .map(|url| self.client.at(url));
        let clients = clients.collect::<Result<_, _>>().map_err(unavailable)?;
        let readings = read_all(clients, Some(PROBE_TIMEOUT)).await;
        if let Some(found) = find(&readings, id) {
            let (client, endpoint) = (found.client.clone(), found.endpoint.clone());
            return Ok(Member { client, endpoint });
        }
        let errors = readings.into_iter().filter_map(|it| it.status.err());
        let error = errors.max_by_key(is_local_deadline);
        Err(error.unwrap_or_else(|| unavailable("it does not answer")))
    }
}

impl Member {
    /// Returns the lines of the member's metrics page for these metrics.
    ///
    /// # Errors
    /// The page is not available.
    pub async fn metrics(&self, names: &[&str], tls: Option<&ClientTls>) -> Result<String, Status> {
        let timeout = MEMBER_TIMEOUT;
        let page = metrics::page(Http1 { tls, timeout }, &self.endpoint).await;
        let page = page.map_err(unavailable)?;
        let wanted = page.lines().filter(|line| {
            let name = line.split(['{', ' ']).next().unwrap_or_default();
            names.contains(&name)
        });
        Ok(wanted.flat_map(|line| [line, "\n"]).collect())
    }
}

fn unavailable(reason: impl ToString) -> Status {
    Status::unavailable(reason.to_string())
}
