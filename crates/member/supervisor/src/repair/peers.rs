//! Reaches the other members at their peer ports.

use std::io::{self, Read};
use std::sync::mpsc;

use bytes::{Buf as _, Bytes};
use ferrite_peer::{
    BoxError, Dialer, Download, RevisionsRequest, SnapshotOffer, SnapshotRequest,
    ask_snapshot_offer, fetch_revisions,
};
use ferrite_proto::raftpb::Message;
use futures_util::future::join_all;
use tokio::runtime::Handle;
use tokio::sync::mpsc::{Receiver, Sender, channel};

use super::Donors;
use crate::Supervisor;

/// Number of chunks of a database that may wait for the disk.
const CHUNKS: usize = 16;

/// The [`Donors`] of a real member. Its calls must not run on a thread of the runtime.
pub struct PeerDonors {
    dialer: Dialer,
    supervisor: Supervisor,
    runtime: Handle,
}

impl PeerDonors {
    /// The requests run on `runtime`.
    pub fn new(supervisor: &Supervisor, runtime: Handle) -> Self {
        PeerDonors {
            dialer: supervisor.config().dialer.clone(),
            supervisor: supervisor.clone(),
            runtime,
        }
    }

    /// Waits for a task. Unlike `Handle::block_on`, this does not panic if the runtime ends meanwhile.
    fn wait_for<T: Send + 'static>(
        &self,
        task: impl Future<Output = T> + Send + 'static,
    ) -> Result<T, BoxError> {
        let (sender, result) = mpsc::channel();
        self.runtime.spawn(async move { sender.send(task.await) });
        Ok(result.recv()?)
    }
}

impl Donors for PeerDonors {
    fn offers(&self, urls: &[String]) -> Vec<Result<Option<SnapshotOffer>, BoxError>> {
        let ask = |url: &String| {
            let (dialer, urls) = (self.dialer.clone(), [url.clone()]);
            async move { Ok(ask_snapshot_offer(&dialer, &urls).await?) }
        };
        self.wait_for(join_all(urls.iter().map(ask)))
            .unwrap_or_default()
    }

    fn revisions(&self, url: &str, request: &RevisionsRequest) -> Result<Vec<Bytes>, BoxError> {
        let (dialer, url, request) = (self.dialer.clone(), url.to_owned(), request.clone());
        let credentials = self.supervisor.credentials();
        self.wait_for(async move {
            fetch_revisions((&dialer, &url), &credentials.headers(), &request).await
        })?
    }

    fn database(
        &self,
        url: &str,
        request: SnapshotRequest,
    ) -> Result<(Message, Box<dyn Read>), BoxError> {
        let (dialer, url, credentials) = (
            self.dialer.clone(),
            url.to_owned(),
            self.supervisor.credentials(),
        );
        let (message, download) = self.wait_for(async move {
            Download::begin((&dialer, &url), &credentials.headers(), request).await
        })??;
        let (sender, chunks) = channel(CHUNKS);
        self.runtime.spawn(forward(download, sender));
        Ok((
            message,
            Box::new(Body {
                chunks,
                rest: Bytes::new(),
            }),
        ))
    }
}

/// A part of a database; `None` at its end.
type Chunk = Result<Option<Bytes>, BoxError>;

async fn forward(mut download: Download, chunks: Sender<Chunk>) {
    loop {
        let chunk = download.chunk().await;
        let is_last = !matches!(chunk, Ok(Some(_)));
        if chunks.send(chunk).await.is_err() || is_last {
            return;
        }
    }
}

struct Body {
    chunks: Receiver<Chunk>,
    rest: Bytes,
}

impl Read for Body {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        while self.rest.is_empty() {
            let chunk = self
                .chunks
                .blocking_recv()
                .ok_or(io::ErrorKind::UnexpectedEof)?;
            match chunk.map_err(io::Error::other)? {
                Some(bytes) => self.rest = bytes,
                None => return Ok(0),
            }
        }
        (&mut self.rest).reader().read(buf)
    }
}
