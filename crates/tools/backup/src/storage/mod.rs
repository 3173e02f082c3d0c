//! Where a backup is stored: in a local directory, or in a bucket of a cloud provider.
//!
//! A file appears complete under its name or not at all, and is durable when [`Storage::put`] returns. Names use `/`.
//! A file is absent only if the store says so. A listing has every name, or it fails.

#[cfg(feature = "cloud")]
mod allowed;
#[cfg(feature = "cloud")]
mod aws;
#[cfg(feature = "cloud")]
mod aws_endpoint;
#[cfg(feature = "cloud")]
mod cloud;
#[cfg(feature = "cloud")]
mod connector;
#[cfg(feature = "cloud")]
mod credentials;
#[cfg(feature = "cloud")]
mod environment;
mod folder;
#[cfg(feature = "cloud")]
mod listing;
mod mounts;
#[cfg(feature = "cloud")]
mod profile;
#[cfg(feature = "cloud")]
mod providers;

use std::fs::File;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;

use crate::error::Error;
use crate::temporary::WorkDir;
use folder::Folder;

/// URL schemes of the cloud providers.
const CLOUDS: [&str; 3] = ["s3://", "gs://", "az://"];

/// A stored file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Stored {
    /// Path relative to the root of the backup.
    pub name: String,
    /// Its length in bytes, or why that cannot be read.
    pub bytes: Result<u64, String>,
}

/// What to store.
#[derive(Clone, Debug)]
pub enum Content {
    /// Bytes in memory.
    Bytes(Bytes),
    /// A local file from its start to its end.
    File(Arc<File>),
}

/// The storage location of a backup. Clones share connections.
#[derive(Clone, Debug)]
pub struct Storage {
    place: String,
    kind: Kind,
}

#[derive(Clone, Debug)]
enum Kind {
    Folder(Arc<Folder>),
    #[cfg(feature = "cloud")]
    Cloud(Arc<cloud::Cloud>),
}

impl Storage {
    /// Opens a local directory, or a bucket as `s3://bucket/path`, `gs://bucket/path` or `az://container/path`. Neither
    /// creates anything nor connects yet.
    ///
    /// # Errors
    /// The address or the configuration in the environment is invalid.
    pub fn open(place: &str) -> Result<Self, Error> {
        let invalid = |reason: &str| Error::Place {
            place: place.to_owned(),
            reason: reason.to_owned(),
        };
        let kind = if CLOUDS.iter().any(|scheme| place.starts_with(scheme)) {
            #[cfg(feature = "cloud")]
            {
                Kind::Cloud(Arc::new(cloud::Cloud::open(place)?))
            }
            #[cfg(not(feature = "cloud"))]
            return Err(invalid(
                "this program was built without the feature `cloud`, and can only use folders",
            ));
        } else {
            let path = place.strip_prefix("file://").unwrap_or(place);
            if path.is_empty() {
                return Err(invalid("the location of a backup is a folder or a URL"));
            }
            if let (Some(scheme), _) = ferrite_net::url::split_target(path) {
                // The URL may contain a password or a signature, which must not be repeated.
                return Err(Error::Place {
                    place: format!("{scheme}://…"),
                    reason: "a backup can be in a folder, or at s3://, gs:// or az://".to_owned(),
                });
            }
            Kind::Folder(Arc::new(Folder::new(PathBuf::from(path))))
        };
        Ok(Self {
            place: place.to_owned(),
            kind,
        })
    }

    /// The address that the user gave.
    #[must_use]
    pub fn place(&self) -> &str {
        &self.place
    }

    /// The local directory, if the backup is in one.
    #[must_use]
    pub fn folder(&self) -> Option<PathBuf> {
        match &self.kind {
            Kind::Folder(folder) => Some(folder.path().to_owned()),
            #[cfg(feature = "cloud")]
            Kind::Cloud(_) => None,
        }
    }

    /// Prepares the location for a run. A local directory is created if it is missing. A bucket must exist.
    ///
    /// # Errors
    /// The directory cannot be created.
    pub fn prepare(&self) -> Result<(), Error> {
        match &self.kind {
            Kind::Folder(folder) => {
                let prepared = folder.prepare();
                prepared.map_err(Error::io("create", folder.path()))
            }
            #[cfg(feature = "cloud")]
            Kind::Cloud(_) => Ok(()),
        }
    }

    /// Lists all files, or those of one directory, in ascending order of their names. A location that does not exist has
    /// no files.
    ///
    /// # Errors
    /// The store does not respond or refuses.
    pub async fn list(&self, directory: Option<&'static str>) -> Result<Vec<Stored>, Error> {
        let mut found = match &self.kind {
            Kind::Folder(folder) => {
                let folder = Arc::clone(folder);
                blocking("list", &self.place, move || folder.list(directory)).await?
            }
            #[cfg(feature = "cloud")]
            Kind::Cloud(cloud) => cloud.list(directory).await?,
        };
        found.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(found)
    }

    /// Stores a file, and replaces one with the same name.
    ///
    /// # Errors
    /// The store does not respond, refuses or is full. The file may have been stored nevertheless.
    pub async fn put(&self, name: &str, content: Content) -> Result<(), Error> {
        match &self.kind {
            Kind::Folder(folder) => {
                let (folder, file) = (Arc::clone(folder), name.to_owned());
                blocking("write", name, move || folder.put(&file, &content)).await
            }
            #[cfg(feature = "cloud")]
            Kind::Cloud(cloud) => cloud.put(name, content).await,
        }
    }

    /// Reads a small file that no restore needs. Returns `None` if it is absent or archived.
    ///
    /// # Errors
    /// The store does not respond or refuses.
    pub async fn get_optional(&self, name: &str) -> Result<Option<Bytes>, Error> {
        match &self.kind {
            Kind::Folder(folder) => {
                let (folder, file) = (Arc::clone(folder), name.to_owned());
                blocking("read", name, move || folder.get(&file)).await
            }
            #[cfg(feature = "cloud")]
            Kind::Cloud(cloud) => match cloud.get(name).await {
                Err(Error::Absent { .. } | Error::Archived { .. }) => Ok(None),
                read => read.map(Some),
            },
        }
    }

    /// Opens a file for reading. A file in a bucket is first downloaded into a temporary file.
    ///
    /// # Errors
    /// The file is absent or archived, the store does not respond or refuses, or the local disk is full.
    #[cfg_attr(not(feature = "cloud"), expect(unused_variables))]
    pub async fn open_file(&self, name: &str, work: &WorkDir) -> Result<File, Error> {
        match &self.kind {
            Kind::Folder(folder) => {
                let (folder, file) = (Arc::clone(folder), name.to_owned());
                let opened = blocking("open", name, move || folder.open(&file)).await?;
                opened.ok_or_else(|| Error::Absent {
                    name: name.to_owned(),
                })
            }
            #[cfg(feature = "cloud")]
            Kind::Cloud(cloud) => cloud.download(name, work).await,
        }
    }

    /// Deletes a file if it exists.
    ///
    /// # Errors
    /// The store does not respond or refuses.
    pub async fn delete(&self, name: &str) -> Result<(), Error> {
        match &self.kind {
            Kind::Folder(folder) => {
                let (folder, file) = (Arc::clone(folder), name.to_owned());
                blocking("delete", name, move || folder.delete(&file)).await
            }
            #[cfg(feature = "cloud")]
            Kind::Cloud(cloud) => cloud.delete(name).await,
        }
    }

    /// Deletes the partial files of interrupted writes. Only the run that owns the backup may call this.
    ///
    /// # Errors
    /// The store refuses.
    pub async fn clean(&self) -> Result<(), Error> {
        match &self.kind {
            Kind::Folder(folder) => {
                let folder = Arc::clone(folder);
                blocking("clean", &self.place, move || folder.clean()).await
            }
            // A bucket does not list incomplete files.
            #[cfg(feature = "cloud")]
            Kind::Cloud(_) => Ok(()),
        }
    }
}

/// Runs file operations on a thread that may block.
async fn blocking<T: Send + 'static>(
    action: &'static str,
    name: &str,
    work: impl FnOnce() -> std::io::Result<T> + Send + 'static,
) -> Result<T, Error> {
    let done = tokio::task::spawn_blocking(work).await;
    done.unwrap_or_else(|error| Err(std::io::Error::other(error)))
        .map_err(Error::store(action, name))
}
