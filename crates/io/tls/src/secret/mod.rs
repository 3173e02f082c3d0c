//! The cluster secret, from which every member and tool derives the same CAs and signs its own certificates.

mod authority;
mod text;

use std::fmt;
use std::sync::Arc;

use rustls::crypto::CryptoProvider;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use rustls::sign::CertifiedKey;
use tokio::sync::watch;

use self::authority::{Authority, failed};
pub use self::authority::{Holder, Issued, Port, host_name};
use crate::error::TlsError;
use crate::load;
use crate::x509::Certificate;

/// Returns a new secret as text.
///
/// # Errors
/// The system gives no random bytes.
pub fn generate() -> Result<String, TlsError> {
    let mut bytes = text::Bytes::default();
    aws_lc_rs::rand::fill(&mut bytes).map_err(failed)?;
    Ok(text::encode(&bytes))
}

/// The CAs of the secrets in a file. The first secret signs, and all are trusted.
pub struct Secrets {
    bytes: Vec<text::Bytes>,
    client: Vec<Authority>,
    peer: Vec<Authority>,
}

impl PartialEq for Secrets {
    fn eq(&self, other: &Self) -> bool {
        self.bytes == other.bytes
    }
}

impl Eq for Secrets {}

impl Secrets {
    fn derive(bytes: Vec<text::Bytes>) -> Result<Secrets, TlsError> {
        let of =
            |port| -> Result<_, _> { bytes.iter().map(|it| Authority::derive(it, port)).collect() };
        Ok(Secrets {
            client: of(Port::Client)?,
            peer: of(Port::Peer)?,
            bytes,
        })
    }

    fn of(&self, port: Port) -> &[Authority] {
        match port {
            Port::Client => &self.client,
            Port::Peer => &self.peer,
        }
    }

    /// Makes a key and a certificate, which the first secret signs.
    ///
    /// # Errors
    /// A name cannot stand in a certificate.
    pub fn issue(&self, holder: &Holder) -> Result<Issued, TlsError> {
        let signer = self.of(holder.port()).first();
        signer.ok_or_else(|| failed("no secret"))?.issue(holder)
    }

    /// The certificates of the CAs for a port, in PEM format. Of the `previous` file, the CAs that belong to no secret are kept.
    ///
    /// Returns `None` if that file has content, and no CA of these secrets. Its readers must not begin to trust them.
    #[must_use]
    pub fn ca_pem(&self, port: Port, previous: &str) -> Option<String> {
        let name = |block: &str| {
            let der = CertificateDer::from_pem_slice(block.as_bytes()).ok()?;
            Some(Certificate::names_in(&der).common_name)
        };
        let blocks = previous.split_inclusive("-----END CERTIFICATE-----");
        let named = Vec::from_iter(blocks.filter_map(|it| Some((name(it)?, it))));
        let is_own = named
            .iter()
            .any(|(name, _)| self.names(port).contains(name));
        let kept = named
            .iter()
            .filter(|(name, _)| !name.starts_with(&port.ca_prefix()));
        let blocks = (self.of(port).iter().map(|it| it.pem.as_str())).chain(kept.map(|it| it.1));
        (is_own || previous.is_empty()).then(|| blocks.flat_map(|it| [it.trim(), "\n"]).collect())
    }

    /// The common names of these CAs. They identify the secrets, and reveal nothing about them.
    #[must_use]
    pub fn names(&self, port: Port) -> Vec<String> {
        let name = |it: &Authority| it.certificate.names.common_name.clone();
        self.of(port).iter().map(name).collect()
    }

    pub(crate) fn cas(&self, port: Port) -> SecretCas {
        SecretCas(
            self.of(port)
                .iter()
                .map(|it| it.certificate.clone())
                .collect(),
        )
    }

    pub(crate) fn certified_key(
        &self,
        holder: &Holder,
        provider: &CryptoProvider,
    ) -> Result<CertifiedKey, TlsError> {
        const SOURCE: &str = "made from the cluster secret";
        let Issued { certificate, key } = self.issue(holder)?;
        load::certified_key(
            provider,
            (SOURCE, certificate.as_bytes()),
            (SOURCE, key.as_bytes()),
        )
    }
}

/// The CAs of the secrets for one port.
#[derive(Debug, Default)]
pub(crate) struct SecretCas(pub(crate) Vec<Certificate>);

impl SecretCas {
    /// The CA that a certificate names as its issuer. No other CA may vouch for that certificate.
    pub(crate) fn issuer_of(&self, leaf: &Certificate) -> Option<&Certificate> {
        self.0.iter().find(|it| it.subject == leaf.issuer)
    }
}

/// The file of `--cluster-secret-file`, with its last valid content. Clones share that content.
#[derive(Clone)]
pub struct SecretFile {
    path: Arc<str>,
    content: watch::Sender<Option<Arc<Secrets>>>,
}

impl fmt::Debug for SecretFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SecretFile")
    }
}

impl PartialEq for SecretFile {
    fn eq(&self, other: &Self) -> bool {
        self.path == other.path
    }
}

impl Eq for SecretFile {}

impl SecretFile {
    /// Does not read the file yet.
    #[must_use]
    pub fn new(path: &str) -> SecretFile {
        SecretFile {
            path: path.into(),
            content: watch::Sender::new(None),
        }
    }

    /// The path of the file.
    #[must_use]
    pub fn path(&self) -> &str {
        &self.path
    }

    /// Reads the file. A changed content ends the [`Trust`] in each secret that it lacks.
    ///
    /// # Errors
    /// The file cannot be read, or is no list of secrets. The last content stays in use.
    pub fn read(&self) -> Result<Arc<Secrets>, TlsError> {
        if text::is_secret(&self.path) {
            return Err(TlsError::SecretAsPath);
        }
        // The lock of the content keeps a slow reader from bringing an older one back.
        let mut outcome = Err(failed("the file was not read"));
        self.content.send_if_modified(|content| {
            outcome = self.read_after(content.as_ref());
            let Ok(secrets) = &outcome else { return false };
            content
                .replace(Arc::clone(secrets))
                .is_some_and(|last| last != *secrets)
        });
        outcome
    }

    fn read_after(&self, last: Option<&Arc<Secrets>>) -> Result<Arc<Secrets>, TlsError> {
        let bytes = text::parse(&load::read(&self.path)?).map_err(|why| TlsError::InvalidFile {
            what: why.to_string(),
            path: self.path.to_string(),
        })?;
        match last.filter(|it| it.bytes == bytes) {
            Some(same) => Ok(Arc::clone(same)),
            None => Secrets::derive(bytes).map(Arc::new),
        }
    }

    /// Reads the file, or else returns its last valid content.
    pub(crate) fn read_or_last(&self) -> Result<Arc<Secrets>, TlsError> {
        (self.read()).or_else(|error| self.content.borrow().clone().ok_or(error))
    }

    /// Ends at the first read after this call that finds other secrets, or another order.
    pub fn changed(&self) -> impl Future<Output = ()> + Send + 'static {
        let (file, mut content) = (self.clone(), self.content.subscribe());
        async move {
            let _has_sender = content.changed().await;
            drop(file);
        }
    }
}

/// How one side of a connection uses the secret.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SecretUse {
    /// The secret.
    pub file: SecretFile,
    /// Whose certificate this side shows, unless the flags name one.
    pub holder: Holder,
}

impl SecretUse {
    /// Creates the settings of a holder.
    #[must_use]
    pub fn new(file: &SecretFile, holder: Holder) -> SecretUse {
        SecretUse {
            file: file.clone(),
            holder,
        }
    }

    /// Returns the trust in the other side, if one of `cas` has signed its verified certificate.
    pub(crate) fn trust_in(&self, cas: &SecretCas, leaf: &[u8]) -> Option<Trust> {
        let ca = cas.issuer_of(&Certificate::parse(leaf).ok()?)?;
        let mut content = self.file.content.subscribe();
        // The file may have changed during the handshake.
        content.mark_changed();
        Some(Trust {
            content,
            port: self.holder.port(),
            subject: ca.subject.clone(),
        })
    }
}

/// The other side of a connection has shown a certificate of a secret. The connection must end when that secret is dropped.
pub struct Trust {
    content: watch::Receiver<Option<Arc<Secrets>>>,
    port: Port,
    subject: Vec<u8>,
}

impl fmt::Debug for Trust {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Trust")
    }
}

impl Trust {
    /// Whether the secret is dropped. While the file is unchanged, this costs one atomic load.
    pub(crate) fn has_ended(&mut self) -> bool {
        if !self.content.has_changed().unwrap_or(false) {
            return false;
        }
        let content = self.content.borrow_and_update().clone();
        let mut cas = content.iter().flat_map(|it| it.of(self.port));
        let has_ended = !cas.any(|it| it.certificate.subject == self.subject);
        if has_ended {
            self.content.mark_changed();
        }
        has_ended
    }

    /// Waits until the secret is dropped.
    pub async fn ended(mut self) {
        while !self.has_ended() {
            if self.content.changed().await.is_err() {
                std::future::pending().await
            }
            self.content.mark_changed();
        }
    }
}
