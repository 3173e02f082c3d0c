//! Looks up record types that the standard library does not support, at the name servers in `/etc/resolv.conf` or
//! `FERRITE_DNS`.
//!
//! The crate `domain` exchanges the messages. This module only tries the servers in Go's order, and words the errors.
//! That crate's `StubResolver` does not say which server failed, and panics if its task is cancelled before a query.
//!
//! `hickory-resolver` 0.26 drops an answer that is truncated inside a record, instead of asking again over TCP
//! (`members_are_found_by_srv_records`). It also drops the interface of a name server such as `fe80::1%eth0`
//! (`a_scoped_address_needs_an_existing_interface`), and ignores `options use-vc`.

use std::net::SocketAddr;

use bytes::Bytes;
use domain::base::iana::Rcode;
use domain::base::{Message, MessageBuilder, Name, ParsedName, Rtype};
use domain::net::client::protocol::{TcpConnect, UdpConnect};
use domain::net::client::request::{self, RequestMessage, SendRequest};
use domain::net::client::{dgram_stream, multi_stream};
use domain::rdata::AllRecordData;

use crate::resolv_conf::{self, ResolvConf, SERVERS_DEFAULT};

/// Environment variable with name servers that replace the system's, separated by commas: `127.0.0.1:8600`.
pub const SERVERS_VARIABLE: &str = "FERRITE_DNS";

/// Buffer size for UDP responses. A server truncates a longer one and marks it as truncated.
const DATAGRAM_BYTES: usize = 4096;

/// The data of a record in an answer.
pub(crate) type RecordData = AllRecordData<Bytes, ParsedName<Bytes>>;
type Query = RequestMessage<Vec<u8>>;

/// Why a name server gave no records, in Go's wording.
#[derive(Debug, thiserror::Error)]
pub(crate) enum QueryError {
    #[error("no such host")]
    NotFound,
    #[error("i/o timeout")]
    Timeout,
    #[error("{0:?} is no domain name")]
    InvalidName(String),
    #[error("cannot unmarshal DNS message")]
    Malformed,
    #[error("lame referral")]
    LameReferral,
    #[error("server misbehaving")]
    ServerFailure,
    #[error("server misbehaving ({0})")]
    Rejected(Rcode),
    #[error(transparent)]
    Transport(#[from] request::Error),
}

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

    /// Queries these servers instead of the configured ones.
    pub(crate) fn with_servers(mut self, servers: Vec<SocketAddr>) -> Self {
        self.conf.servers = servers;
        self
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
        kind: Rtype,
        read: fn(&RecordData) -> Option<T>,
    ) -> Result<Vec<T>, (SocketAddr, QueryError)> {
        // There is at least one server and one attempt.
        let mut failure = (SERVERS_DEFAULT[0], QueryError::NotFound);
        for _ in 0..self.conf.attempts {
            for server in &self.conf.servers {
                let answer = self.ask(*server, name, kind).await;
                match answer.and_then(|answer| records(&answer, read)) {
                    Ok(records) => return Ok(records),
                    // The name certainly does not exist, so do not query another server.
                    Err(QueryError::NotFound) => return Err((*server, QueryError::NotFound)),
                    Err(reason) => failure = (*server, reason),
                }
            }
        }
        Err(failure)
    }

    async fn ask(
        &self,
        server: SocketAddr,
        name: &str,
        kind: Rtype,
    ) -> Result<Message<Bytes>, QueryError> {
        let query = question(name, kind).ok_or_else(|| QueryError::InvalidName(name.to_owned()))?;
        let mut config = dgram_stream::Config::new();
        config.dgram_mut().set_recv_size(DATAGRAM_BYTES);
        config.dgram_mut().set_read_timeout(self.conf.timeout);
        let answer = self.exchange(server, query.clone(), config.clone()).await?;
        if answer.header().rcode() != Rcode::FORMERR {
            return Ok(answer);
        }
        // This is the answer of a server without EDNS (RFC 6891).
        config.dgram_mut().set_udp_payload_size(None);
        self.exchange(server, query, config).await
    }

    async fn exchange(
        &self,
        server: SocketAddr,
        query: Query,
        config: dgram_stream::Config,
    ) -> Result<Message<Bytes>, QueryError> {
        let (udp, tcp) = (UdpConnect::new(server), TcpConnect::new(server));
        let (mut request, transport) = if self.conf.use_tcp {
            let (connection, transport) = multi_stream::Connection::<Query>::new(tcp);
            (connection.send_request(query), transport)
        } else {
            let (connection, transport) =
                dgram_stream::Connection::<_, Query>::with_config(udp, tcp, config);
            (connection.send_request(query), transport)
        };
        // The transport is no task of its own, so its sockets close when the caller gives up.
        let transport = Box::pin(async {
            transport.run().await;
            std::future::pending::<()>().await;
        });
        tokio::select! {
            answer = request.get_response() => Ok(answer?),
            _ = tokio::time::timeout(self.conf.timeout, transport) => Err(QueryError::Timeout),
        }
    }
}

fn question(name: &str, kind: Rtype) -> Option<Query> {
    let mut message = MessageBuilder::new_vec().question();
    message.header_mut().set_rd(true);
    message.push((Name::vec_from_str(name).ok()?, kind)).ok()?;
    RequestMessage::new(message.into_message()).ok()
}

fn records<T>(
    answer: &Message<Bytes>,
    read: fn(&RecordData) -> Option<T>,
) -> Result<Vec<T>, QueryError> {
    let header = answer.header();
    // Such a server neither has the zone nor asks others, so its empty answer says nothing about the name.
    let is_lame = !header.aa() && !header.ra() && answer.header_counts().ancount() == 0;
    match header.rcode() {
        Rcode::NOERROR if is_lame => return Err(QueryError::LameReferral),
        Rcode::NOERROR => {}
        Rcode::NXDOMAIN => return Err(QueryError::NotFound),
        Rcode::SERVFAIL => return Err(QueryError::ServerFailure),
        other => return Err(QueryError::Rejected(other)),
    }
    let section = answer.answer().map_err(|_| QueryError::Malformed)?;
    let mut found = Vec::new();
    for record in section.limit_to_in::<RecordData>() {
        found.extend(read(record.map_err(|_| QueryError::Malformed)?.data()));
    }
    match found.is_empty() {
        true => Err(QueryError::NotFound),
        false => Ok(found),
    }
}

#[cfg(test)]
mod tests {
    use std::net::UdpSocket;

    use domain::rdata::A;

    use super::*;

    /// Starts a server that answers one query, with an address or with nothing.
    fn server(offers_recursion: bool, has_address: bool) -> SocketAddr {
        let socket = UdpSocket::bind("127.0.0.1:0").expect("a port");
        let address = socket.local_addr().expect("an address");
        std::thread::spawn(move || {
            let mut bytes = [0; 512];
            let (length, client) = socket.recv_from(&mut bytes).expect("a query");
            let query = Message::from_octets(&bytes[..length]).expect("a message");
            let mut answer = MessageBuilder::new_vec()
                .start_answer(&query, Rcode::NOERROR)
                .expect("room");
            answer.header_mut().set_ra(offers_recursion);
            if has_address {
                let name = query.sole_question().expect("a question").into_qname();
                answer
                    .push((name, 60, A::from_octets(10, 0, 0, 1)))
                    .expect("room");
            }
            socket.send_to(&answer.finish(), client).expect("an answer");
        });
        address
    }

    #[tokio::test]
    async fn the_next_server_is_asked_only_if_an_empty_answer_is_lame() {
        for is_lame in [true, false] {
            let resolver =
                Resolver::parse("").with_servers(vec![server(!is_lame, false), server(true, true)]);
            let found = resolver
                .query("member.example.", Rtype::A, |_| Some(()))
                .await;
            assert_eq!(found.is_ok(), is_lame, "{found:?}");
        }
    }
}
