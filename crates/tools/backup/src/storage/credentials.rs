//! Credentials in files that an agent renews while a command runs.

use std::fmt::{self, Debug};
use std::os::unix::fs::FileTypeExt;
use std::path::PathBuf;
use std::sync::Arc;

use async_trait::async_trait;
use object_store::CredentialProvider;
use parking_lot::Mutex;

/// A source of credentials.
pub type Provider<T> = Arc<dyn CredentialProvider<Credential = T>>;

/// Returns a provider that calls `load` whenever the content of the files has changed. While `load` finds no credentials,
/// the last ones stay in use: an agent may be writing the file.
pub fn renewing<T: 'static>(
    files: Vec<PathBuf>,
    provider: Provider<T>,
    load: impl Fn() -> Option<Provider<T>> + Send + Sync + 'static,
) -> Provider<T> {
    // A pipe can be read only once.
    let is_pipe = |file: &PathBuf| file.metadata().is_ok_and(|file| file.file_type().is_fifo());
    if files.iter().any(is_pipe) {
        return provider;
    }
    let contents = Vec::new();
    Arc::new(Renewing {
        files,
        load: Box::new(load),
        loaded: Mutex::new(Loaded { contents, provider }),
    })
}

struct Renewing<T> {
    files: Vec<PathBuf>,
    load: Box<dyn Fn() -> Option<Provider<T>> + Send + Sync>,
    loaded: Mutex<Loaded<T>>,
}

struct Loaded<T> {
    /// The content of each file that could be read before `provider` was loaded.
    contents: Vec<Vec<u8>>,
    provider: Provider<T>,
}

impl<T> Debug for Renewing<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Renewing").field(&self.files).finish()
    }
}

impl<T> Renewing<T> {
    fn current(&self) -> Provider<T> {
        let contents: Vec<_> = self.files.iter().flat_map(std::fs::read).collect();
        let mut loaded = self.loaded.lock();
        if loaded.contents != contents
            && let Some(provider) = (self.load)()
        {
            *loaded = Loaded { contents, provider };
        }
        Arc::clone(&loaded.provider)
    }
}

#[async_trait]
impl<T> CredentialProvider for Renewing<T> {
    type Credential = T;

    async fn get_credential(&self) -> object_store::Result<Arc<T>> {
        self.current().get_credential().await
    }
}
