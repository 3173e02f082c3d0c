//! A DNS client for record types that the standard library does not support.
//!
//! It queries the name servers in `/etc/resolv.conf` or `FERRITE_DNS` over UDP. If a response does not fit, it uses
//! TCP.
//!
//! With `hickory-resolver`, users would lose name servers at link-local addresses, such as `fe80::1%eth0`.

use std::net::SocketAddr;

use simple_dns::rdata::RData;
use simple_dns::{CLASS, Name, Packet, PacketFlag, Question, RCODE, TYPE};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UdpSocket};

use crate::resolv_conf::{self, ResolvConf, SERVERS_DEFAULT};

/// Environment variable with name servers that replace the system's, separated by commas: `127.0.0.1:8600`.
pub const SERVERS_VARIABLE: &str = "FERRITE_DNS";

/// Buffer size for UDP responses. A server truncates a longer one and marks it as truncated.
const DATAGRAM_BYTES: usize = 4096;

/// Why a lookup failed, in Go's wording.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("lookup {name} on {server}: {reason}")]
pub struct LookupError {
    pub(crate) name: String,
    pub(crate) server: String,
    pub(crate) reason: String,
}

/// Queries the configured name servers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Resolver {
    conf: ResolvConf,
}

impl Resolver {
    /// Reads the configuration from `/etc/resolv.conf` and the environment.
    pub(crate) fn of_the_system() -> Self {
        let mut conf = ResolvConf::of_the_system();
        if let Ok(given) = std::env::var(SERVERS_VARIABLE) {
            let servers = given.split(',');
            let servers: Vec<SocketAddr> = servers
                .filter_map(|text| resolv_conf::server(text, resolv_conf::interface_index))
                .collect();
            if !servers.is_empty() {
                conf.servers = servers;
            }
        }
        Self { conf }
    }

    #[cfg(test)]
    pub(crate) fn parse(text: &str) -> Self {
        let conf = ResolvConf::parse(text, |_| None);
        Self { conf }
    }

    /// Returns the names to query with the search domains applied, the most likely one first.
    pub(crate) fn names(&self, name: &str) -> Vec<String> {
        self.conf.names(name)
    }

    /// Returns the records of one type, converted by `read`.
    ///
    /// # Errors
    /// The name server that failed, and why.
    pub(crate) async fn query<T>(
        &self,
        name: &str,
        kind: TYPE,
        read: fn(&RData<'_>) -> Option<T>,
    ) -> Result<Vec<T>, (SocketAddr, String)> {
        // There is at least one server and one attempt.
        let mut failure = (SERVERS_DEFAULT[0], "no such host".to_owned());
        for _ in 0..self.conf.attempts {
            for server in &self.conf.servers {
                let answer = tokio::time::timeout(
                    self.conf.timeout,
                    exchange(*server, name, kind, self.conf.use_tcp, read),
                )
                .await;
                match answer.unwrap_or_else(|_| Err("i/o timeout".to_owned())) {
                    Ok(Some(records)) => return Ok(records),
                    // The name certainly does not exist, so do not query another server.
                    Ok(None) => return Err((*server, "no such host".to_owned())),
                    Err(reason) => failure = (*server, reason),
                }
            }
        }
        Err(failure)
    }
}

/// Sends a query and returns its records; `None` if the name or the records do not exist.
async fn exchange<T>(
    server: SocketAddr,
    name: &str,
    kind: TYPE,
    use_tcp: bool,
    read: fn(&RData<'_>) -> Option<T>,
) -> Result<Option<Vec<T>>, String> {
    let id = getrandom::u32().map_err(|e| e.to_string())?.to_le_bytes();
    let id = u16::from_le_bytes([id[0], id[1]]);
    let question = Name::new(name).map_err(|e| format!("{name:?} is no domain name: {e}"))?;
    let mut query = Packet::new_query(id);
    query.set_flags(PacketFlag::RECURSION_DESIRED);
    query.questions.push(Question::new(
        question,
        kind.into(),
        CLASS::IN.into(),
        false,
    ));
    let query = query.build_bytes_vec().map_err(|e| e.to_string())?;
    let mut bytes = match use_tcp {
        true => over_tcp(server, &query).await?,
        false => over_udp(server, &query, id).await?,
    };
    let is_truncated = Packet::parse(&bytes).is_ok_and(|r| r.has_flags(PacketFlag::TRUNCATION));
    if is_truncated && !use_tcp {
        bytes = over_tcp(server, &query).await?;
    }
    let reply = Packet::parse(&bytes).map_err(|_| "cannot unmarshal DNS message".to_owned())?;
    if reply.id() != id {
        return Err("cannot unmarshal DNS message".to_owned());
    }
    match reply.rcode() {
        RCODE::NoError => {}
        RCODE::NameError => return Ok(None),
        RCODE::ServerFailure => return Err("server misbehaving".to_owned()),
        other => return Err(format!("server misbehaving ({other:?})")),
    }
    let records: Vec<T> = reply
        .answers
        .iter()
        .filter_map(|answer| read(&answer.rdata))
        .collect();
    Ok((!records.is_empty()).then_some(records))
}

async fn over_udp(server: SocketAddr, query: &[u8], id: u16) -> Result<Vec<u8>, String> {
    let local: SocketAddr = match server {
        SocketAddr::V4(_) => ([0, 0, 0, 0], 0).into(),
        SocketAddr::V6(_) => ([0u16; 8], 0).into(),
    };
    let text = |e: std::io::Error| e.to_string();
    let socket = UdpSocket::bind(local).await.map_err(text)?;
    // A connected socket only receives packets from this server.
    socket.connect(server).await.map_err(text)?;
    socket.send(query).await.map_err(text)?;
    let mut buffer = vec![0; DATAGRAM_BYTES];
    loop {
        let size = socket.recv(&mut buffer).await.map_err(text)?;
        // Ignore a late response to an earlier query.
        if buffer.get(..2) == Some(&id.to_be_bytes()) {
            buffer.truncate(size);
            return Ok(buffer);
        }
    }
}

async fn over_tcp(server: SocketAddr, query: &[u8]) -> Result<Vec<u8>, String> {
    let text = |e: std::io::Error| e.to_string();
    let mut stream = TcpStream::connect(server).await.map_err(text)?;
    let length = u16::try_from(query.len()).map_err(|e| e.to_string())?;
    let message = [&length.to_be_bytes()[..], query].concat();
    stream.write_all(&message).await.map_err(text)?;
    let length = stream.read_u16().await.map_err(text)?;
    let mut answer = vec![0; usize::from(length)];
    stream.read_exact(&mut answer).await.map_err(text)?;
    Ok(answer)
}
