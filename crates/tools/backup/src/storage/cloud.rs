//! A backup in a bucket.

use std::fs::File;
use std::io::{Seek, Write};
use std::os::unix::fs::FileExt;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use object_store::aws::AmazonS3Builder;
use object_store::path::Path;
use object_store::{
    Error as StoreError, GetOptions, GetRange, ObjectStore, ObjectStoreExt, PutPayload,
    WriteMultipart,
};

use super::{Content, Stored, providers};
use crate::error::Error;
use crate::temporary::WorkDir;

/// Maximum size of the content of a request in bytes. Larger files are sent and received in parts. S3 accepts 10,000
/// parts, so that a file can have 80 GB.
const PART_BYTES: usize = 8 << 20;
/// Maximum number of parts that are sent or received at the same time. Each of them is in memory.
const PARTS_MAX: usize = 2;
/// The codes of S3, Google and Azure for a bucket that does not exist. The status is the same as for a missing file.
const MISSING_BUCKET: [&str; 2] = [
    "<Code>NoSuchBucket</Code>",
    "<Code>ContainerNotFound</Code>",
];
/// The codes of S3 and Azure for an archived file. Google reads its archive like any other storage class.
const ARCHIVED: [&str; 2] = [
    "<Code>InvalidObjectState</Code>",
    "<Code>BlobArchived</Code>",
];
/// The status with which a server refuses a header that it does not support.
const NOT_IMPLEMENTED: [&str; 1] = ["501 Not Implemented"];

#[derive(Debug)]
pub struct Cloud {
    store: Arc<dyn ObjectStore>,
    /// The settings for uploads without checksums, if `store` sends them.
    without_checksums: Option<AmazonS3Builder>,
    /// The client with those settings, once the server has refused an upload with checksums and accepted it without.
    uploader: OnceLock<Arc<dyn ObjectStore>>,
    bucket: String,
    /// The path below the bucket; it may be empty.
    prefix: Path,
}

impl Cloud {
    /// Opens a bucket with the configuration in the environment.
    pub fn open(place: &str) -> Result<Self, Error> {
        let invalid = |error: &dyn std::fmt::Display| Error::Place {
            place: place.to_owned(),
            reason: error.to_string(),
        };
        let (scheme, rest) = place.split_once("://").unwrap_or_default();
        let (bucket, path) = rest.split_once('/').unwrap_or((rest, ""));
        if bucket.is_empty() {
            return Err(invalid(&"the name of the bucket is missing"));
        }
        let is_valid = |c: char| c.is_ascii_alphanumeric() || "-._$".contains(c);
        if !bucket.chars().all(is_valid) {
            // The place may contain a password, which must not be repeated.
            return Err(Error::Place {
                place: format!("{scheme}://…"),
                reason: "the name of a bucket consists of letters, digits, - . and _; credentials are read from variables".to_owned(),
            });
        }
        let (store, without_checksums) =
            providers::store(scheme, bucket).map_err(|error| invalid(&error))?;
        Ok(Self {
            store,
            without_checksums,
            uploader: OnceLock::new(),
            bucket: bucket.to_owned(),
            prefix: Path::parse(path.trim_matches('/')).map_err(|error| invalid(&error))?,
        })
    }

    fn path(&self, name: &str) -> Path {
        // The names of a backup need no escaping.
        Path::from_iter(self.prefix.parts().chain(Path::from(name).parts()))
    }

    /// Returns a function for `map_err`.
    fn failed(&self, action: &'static str, name: &str) -> impl FnOnce(StoreError) -> Error {
        move |error| match mentions(&error, &MISSING_BUCKET) {
            true => {
                let reason = format!("the bucket {:?} does not exist", self.bucket);
                Error::store(action, name)(reason)
            }
            false => Error::store(action, name)(providers::explain(&error)),
        }
    }

    /// Returns a function for `map_err` on a request for an existing file.
    fn failed_on_file(&self, action: &'static str, name: &str) -> impl FnOnce(StoreError) -> Error {
        move |error| match error {
            StoreError::NotFound { .. } if !mentions(&error, &MISSING_BUCKET) => Error::Absent {
                name: name.to_owned(),
            },
            _ if mentions(&error, &ARCHIVED) => Error::Archived {
                name: name.to_owned(),
            },
            _ => self.failed(action, name)(error),
        }
    }

    pub async fn list(&self, directory: Option<&str>) -> Result<Vec<Stored>, Error> {
        let prefix = self.prefix.as_ref().to_owned();
        let mut objects = self
            .store
            .list(Some(&self.path(directory.unwrap_or_default())));
        let mut found = Vec::new();
        while let Some(object) = objects
            .try_next()
            .await
            .map_err(self.failed("list", &prefix))?
        {
            let path = object.location.as_ref();
            let below = path.strip_prefix(&prefix).unwrap_or(path);
            found.push(Stored {
                name: below.trim_start_matches('/').to_owned(),
                bytes: Ok(object.size),
            });
        }
        Ok(found)
    }

    pub async fn put(&self, name: &str, content: Content) -> Result<(), Error> {
        if let Some(uploader) = self.uploader.get() {
            return self.upload(uploader, name, &content).await;
        }
        match (
            self.upload(&self.store, name, &content).await,
            &self.without_checksums,
        ) {
            (Err(error), Some(builder)) if mentions(&error, &NOT_IMPLEMENTED) => {
                let built = builder
                    .clone()
                    .build()
                    .map_err(self.failed("write", name))?;
                self.upload(&built, name, &content).await?;
                self.uploader.get_or_init(|| Arc::new(built));
                Ok(())
            }
            (uploaded, _) => uploaded,
        }
    }

    async fn upload(
        &self,
        store: &dyn ObjectStore,
        name: &str,
        content: &Content,
    ) -> Result<(), Error> {
        let path = self.path(name);
        let first = read_part(name, content, 0).await?;
        if first.len() < PART_BYTES {
            // A small file needs one request. A multipart upload would need three.
            let sent = store.put(&path, PutPayload::from(first)).await;
            return sent.map(drop).map_err(self.failed("write", name));
        }
        let upload = store
            .put_multipart(&path)
            .await
            .map_err(self.failed("write", name))?;
        let mut upload = WriteMultipart::new_with_chunk_size(upload, PART_BYTES);
        let mut at = 0;
        let mut part = first;
        let sent: Result<(), Error> = async {
            while !part.is_empty() {
                at += part.len() as u64;
                upload.put(std::mem::take(&mut part));
                upload
                    .wait_for_capacity(PARTS_MAX)
                    .await
                    .map_err(self.failed("write", name))?;
                part = read_part(name, content, at).await?;
            }
            upload
                .wait_for_capacity(0)
                .await
                .map_err(self.failed("write", name))
        }
        .await;
        match sent {
            Ok(()) => upload
                .finish()
                .await
                .map(drop)
                .map_err(self.failed("write", name)),
            Err(error) => {
                // Abort the upload: the parts are billed until they are deleted.
                let _ = upload.abort().await;
                Err(error)
            }
        }
    }

    pub async fn get(&self, name: &str) -> Result<Bytes, Error> {
        let read = async { self.store.get(&self.path(name)).await?.bytes().await };
        read.await.map_err(self.failed_on_file("read", name))
    }

    /// Copies a file into a temporary one.
    pub async fn download(&self, name: &str, work: &WorkDir) -> Result<File, Error> {
        let mut copy = work.file()?;
        let path = self.path(name);
        let part_bytes = PART_BYTES as u64;
        let range = Some(GetRange::Bounded(0..part_bytes));
        let first = self
            .store
            .get_opts(&path, GetOptions::new().with_range(range));
        let first = first.await.map_err(self.failed_on_file("read", name))?;
        let size = first.meta.size;
        let later = (part_bytes..size).step_by(PART_BYTES).map(|from| {
            let range = from..size.min(from + part_bytes);
            self.store.get_range(&path, range)
        });
        let mut parts = stream::once(first.bytes())
            .chain(stream::iter(later).buffered(PARTS_MAX))
            .boxed();
        while let Some(part) = parts
            .try_next()
            .await
            .map_err(self.failed_on_file("read", name))?
        {
            copy.write_all(&part)
                .map_err(Error::io("write to", work.path()))?;
        }
        copy.rewind().map_err(Error::io("write to", work.path()))?;
        Ok(copy)
    }

    pub async fn delete(&self, name: &str) -> Result<(), Error> {
        let deleted = self.store.delete(&self.path(name)).await;
        match deleted.map_err(self.failed_on_file("delete", name)) {
            Err(Error::Absent { .. }) => Ok(()),
            deleted => deleted,
        }
    }
}

/// Whether an error has one of these answers. Only its text contains the response of the server.
fn mentions(error: &dyn std::error::Error, answers: &[&str]) -> bool {
    let text = error.to_string();
    answers.iter().any(|answer| text.contains(answer))
}

/// Reads up to `PART_BYTES` from a position.
async fn read_part(name: &str, content: &Content, from: u64) -> Result<Bytes, Error> {
    let source = match content {
        Content::Bytes(bytes) => {
            let from = usize::try_from(from).map_or(bytes.len(), |from| from.min(bytes.len()));
            return Ok(bytes.slice(from..bytes.len().min(from + PART_BYTES)));
        }
        Content::File(file) => Arc::clone(file),
    };
    let read = super::blocking("read", name, move || {
        let mut part = vec![0; PART_BYTES];
        let mut length = 0;
        while length < part.len() {
            match source.read_at(&mut part[length..], from + length as u64)? {
                0 => break,
                read => length += read,
            }
        }
        part.truncate(length);
        Ok(part)
    });
    read.await.map(Bytes::from)
}

#[cfg(test)]
mod tests {
    use std::io::Read;

    use object_store::memory::InMemory;

    use super::*;

    #[tokio::test]
    async fn multipart_uploads_are_complete_and_in_order() {
        let cloud = Cloud {
            store: Arc::new(InMemory::new()),
            without_checksums: None,
            uploader: OnceLock::new(),
            bucket: "etcd".to_owned(),
            prefix: Path::default(),
        };
        for length in [1, PART_BYTES, PART_BYTES + 1, 4 * PART_BYTES - 1] {
            let words = (0..length as u64).step_by(8).flat_map(u64::to_le_bytes);
            let content: Vec<u8> = words.take(length).collect();
            let mut file = tempfile::tempfile().expect("a file");
            file.write_all(&content).expect("its content");
            let sources = [
                Content::Bytes(content.clone().into()),
                Content::File(Arc::new(file)),
            ];
            for source in sources {
                cloud.put("f", source).await.expect("it is stored");
                let work = WorkDir::new(None);
                let mut copy = cloud.download("f", &work).await.expect("it is read");
                let mut found = Vec::new();
                copy.read_to_end(&mut found).expect("its content");
                assert!(found == content, "{length} bytes");
            }
        }
    }
}
