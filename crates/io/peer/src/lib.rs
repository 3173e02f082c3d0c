//! Sends raft messages between members over etcd's HTTP protocol (rafthttp).
//!
//! This crate implements both sides of the protocol: the streams, the pipeline of POST requests, snapshot transfers,
//! health probes, forwarded requests and the HTTP/1.1 server for peers. It reads only those message fields that routing
//! needs, makes no raft decisions, and never blocks the sending thread. Received messages go to the [`Handler`]. Lost
//! messages are only reported, because raft sends them again. A proposal that has not left is returned.
//!
//! The wire format is described in `docs/reference/formats/peer.md`.

mod body;
mod client;
pub mod codec;
mod config;
mod conn;
mod contact;
mod format;
mod forward;
mod headers;
mod peer;
mod pipeline;
mod pools;
mod prober;
mod queue;
mod serve;
mod shared_task;
mod snapshot_fetch;
mod snapshot_recv;
mod snapshot_send;
mod stats;
mod status;
mod stream_in;
mod stream_out;
mod stream_slot;
mod transport;
mod url;

pub use body::{Body, BoxError, full_body};
pub use client::{FetchError, HttpClient, HttpReply, get_json};
pub use config::{Config, Handler, ReceiveError, SnapshotCheck, SnapshotSource};
pub use conn::{
    Acceptor, BoxFuture, Connector, Dialed, Dialer, PlainAcceptor, PlainConnector,
    RejectedConnection,
};
pub use contact::Contact;
pub use ferrite_go_text::duration as go_duration;
pub use ferrite_net::BoxedIo;
pub use forward::Forward;
pub use pools::Purpose;
pub use serve::{Fallback, serve};
pub use snapshot_fetch::{
    Download, FETCH_PATH, REVISIONS_BYTES, REVISIONS_PATH, RevisionsRequest, SnapshotOffer,
    SnapshotRequest, ask_snapshot_offer, encode_revisions, fetch_revisions,
};
pub use snapshot_send::snapshot_body;
pub use stats::{HistogramSnapshot, PeerStats, TransportStats};
pub use transport::Transport;
pub use url::PeerUrl;
