//! The content of the files behind a [`TlsInfo`], from which listeners and clients build their configuration.

use std::sync::Arc;

use rustls::crypto::CryptoProvider;
use rustls::sign::CertifiedKey;

use crate::check::AllowList;
use crate::error::TlsError;
use crate::info::TlsInfo;
use crate::load::{self, CaCerts};
use crate::secret::{Holder, Secrets};
use crate::verify::Trusted;

/// The paths of a certificate and its key. Empty if there is none.
pub(crate) type Paths<'a> = (&'a str, &'a str);

/// Does not implement `Debug`, because it contains a private key.
#[derive(PartialEq, Eq)]
pub(crate) struct Files {
    pair: Option<(Vec<u8>, Vec<u8>)>,
    ca_certs: Option<Vec<u8>>,
    secrets: Option<Arc<Secrets>>,
}

impl Files {
    pub(crate) fn read(info: &TlsInfo, (cert, key): Paths<'_>) -> Result<Files, TlsError> {
        let secrets = info.secret.as_ref().map(|it| it.file.read_or_last());
        Ok(Files {
            secrets: secrets.transpose()?,
            pair: match cert {
                "" => None,
                _ => Some((load::read(cert)?, load::read(key)?)),
            },
            ca_certs: match info.trusted_ca_file.as_str() {
                "" => None,
                path => Some(load::read(path)?),
            },
        })
    }

    fn secret<'a>(&'a self, info: &'a TlsInfo) -> Option<(&'a Secrets, &'a Holder)> {
        Some((self.secrets.as_ref()?, &info.secret.as_ref()?.holder))
    }

    /// The certificate that this side shows.
    pub(crate) fn key(
        &self,
        info: &TlsInfo,
        paths: Paths<'_>,
        provider: &CryptoProvider,
    ) -> Result<Option<Arc<CertifiedKey>>, TlsError> {
        let key = match (&self.pair, self.secret(info)) {
            (Some((cert, key)), _) => {
                load::certified_key(provider, (paths.0, cert), (paths.1, key))
            }
            (None, Some((secrets, holder))) => secrets.certified_key(holder, provider),
            (None, None) => return Ok(None),
        };
        Ok(Some(Arc::new(key?)))
    }

    /// The certificates that this side accepts. A member with the secret never trusts the CAs of the system.
    pub(crate) fn trusted(&self, info: &TlsInfo) -> Result<Trusted, TlsError> {
        let secret = self.secret(info);
        Ok(Trusted {
            ca_certs: match (&self.ca_certs, secret) {
                (Some(bytes), _) => load::parse_cas(&info.trusted_ca_file, bytes)?,
                (None, Some((_, Holder::ClientPort(_) | Holder::Peer(_)))) => {
                    CaCerts::Given(Vec::new())
                }
                (None, _) => CaCerts::System,
            },
            secret_cas: (secret.map(|(secrets, holder)| secrets.cas(holder.port())))
                .unwrap_or_default(),
            allowed: AllowList {
                common_names: info.allowed_cns.clone(),
                hostnames: info.allowed_hostnames.clone(),
            },
        })
    }
}
