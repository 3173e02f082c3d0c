//! Carries a database from the job of a restore to the first pod, under the rules of the peer port.
//!
//! The receiver sends a digest of its host name, because addresses are reused. The sender responds with a length and a snapshot.

use std::io::{self, Read, Write};
use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

use aws_lc_rs::digest::{Context, SHA256, SHA256_OUTPUT_LEN, digest};
use ferrite_client::tls::{ClientTls, ServerTls, TlsInfo};
use ferrite_net::{BoxedIo, ListenOptions};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use super::PAUSE;
use super::error::Result;
use super::release::{Identity, RESTORE_PORT, Release};
use crate::error::Error;

/// A transfer without progress is given up after this time.
const SILENCE_MAX: Duration = Duration::from_secs(30);
const CHUNK_BYTES: usize = 1 << 16;

async fn limited<T>(operation: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    tokio::time::timeout(SILENCE_MAX, operation).await?
}

fn greeting(release: &Release) -> [u8; 32] {
    let mut hash = [0; SHA256_OUTPUT_LEN];
    hash.copy_from_slice(digest(&SHA256, release.host(0).as_bytes()).as_ref());
    hash
}

/// Sends a database with the hash that makes it a snapshot.
pub async fn send(release: &Release, address: IpAddr, database: &Path) -> Result<()> {
    let mut stream: BoxedIo = Box::new(limited(TcpStream::connect((address, RESTORE_PORT))).await?);
    if let Some(tls) = release.tls(Identity::Member) {
        stream =
            Box::new(limited(ClientTls::new(&tls, &[])?.connect(&release.host(0), stream)).await?);
    }
    let mut stated = [0; 32];
    limited(stream.read_exact(&mut stated)).await?;
    if stated != greeting(release) {
        return Err(io::Error::other("another pod has its address").into());
    }
    let mut file = std::fs::File::open(database).map_err(Error::io("open", database))?;
    limited(stream.write_u64(file.metadata()?.len() + SHA256_OUTPUT_LEN as u64)).await?;
    let (mut hash, mut chunk) = (Context::new(&SHA256), vec![0; CHUNK_BYTES]);
    while let count @ 1.. = file.read(&mut chunk)? {
        hash.update(&chunk[..count]);
        limited(stream.write_all(&chunk[..count])).await?;
    }
    limited(stream.write_all(hash.finish().as_ref())).await?;
    Ok(limited(stream.shutdown()).await?)
}

/// The listener of the first pod.
pub struct Receiver {
    listener: TcpListener,
    tls: Option<ServerTls>,
    greeting: [u8; 32],
}

impl Receiver {
    pub fn listen(release: &Release) -> Result<Receiver> {
        let listener =
            ferrite_net::listen(&format!("0.0.0.0:{RESTORE_PORT}"), ListenOptions::default())
                .map_err(io::Error::other)?;
        listener.set_nonblocking(true)?;
        let tls = release.tls(Identity::Member).map(|it| TlsInfo {
            client_cert_auth: true,
            allowed_cns: vec!["etcd-member".into()],
            ..it
        });
        Ok(Receiver {
            listener: TcpListener::from_std(listener)?,
            tls: tls.map(|it| ServerTls::new(&it, &[])).transpose()?,
            greeting: greeting(release),
        })
    }

    /// Writes a snapshot to this path. Returns `false` after a pause if no sender connects.
    pub async fn receive(&self, path: &Path) -> Result<bool> {
        let Ok(accepted) = tokio::time::timeout(PAUSE, self.listener.accept()).await else {
            return Ok(false);
        };
        let mut stream: BoxedIo = Box::new(accepted?.0);
        if let Some(tls) = &self.tls {
            stream = Box::new(
                tls.accept(stream)
                    .await
                    .map_err(|it| io::Error::other(it.error))?
                    .stream,
            );
        }
        limited(stream.write_all(&self.greeting)).await?;
        limited(stream.flush()).await?;
        let mut missing = limited(stream.read_u64()).await?;
        let (mut file, mut chunk) = (
            std::fs::File::create(path).map_err(Error::io("create", path))?,
            vec![0; CHUNK_BYTES],
        );
        while missing > 0 {
            let part = &mut chunk[..missing.min(CHUNK_BYTES as u64) as usize];
            missing -= limited(stream.read_exact(part)).await? as u64;
            file.write_all(part).map_err(Error::io("write", path))?;
        }
        Ok(true)
    }
}
