//! Follows when the certificates in the files of the flags expire.

use rustls::pki_types::UnixTime;

use crate::error::TlsError;
use crate::info::TlsInfo;
use crate::x509::Certificate;
use crate::{cipher_suites, load};

/// The expiry of the certificates of a listener or client.
///
/// Handshakes use the previous files until all new ones are valid, and so does this. A renewal that has replaced
/// only the certificate must not hide that the old one is still shown.
#[derive(Debug)]
pub struct Expiry {
    /// Paths of certificate files, each with the path of its key, which is empty for CAs.
    files: Vec<(String, String)>,
    /// The last valid content of each certificate file.
    contents: Vec<Vec<u8>>,
    /// The earliest expiry in each of `contents`.
    ends: Vec<(String, UnixTime)>,
}

impl Expiry {
    /// Reads the files. The certificates of the cluster secret have none, and do not expire.
    #[must_use]
    pub fn of(info: &TlsInfo) -> Self {
        let mut files = vec![
            (info.cert_file.clone(), info.key_file.clone()),
            (info.client_cert_file.clone(), info.client_key_file.clone()),
            (info.trusted_ca_file.clone(), String::new()),
        ];
        files.retain(|(path, _)| !path.is_empty());
        let mut expiry = Expiry {
            files,
            contents: Vec::new(),
            ends: Vec::new(),
        };
        expiry.current();
        expiry
    }

    /// Reads the files again. Returns the path of each, and the earliest expiry of its certificates.
    pub fn current(&mut self) -> &[(String, UnixTime)] {
        // The next handshake logs the error.
        let _invalid = self.refresh();
        &self.ends
    }

    fn refresh(&mut self) -> Result<(), TlsError> {
        let contents = self.files.iter().map(|(path, _)| load::read(path));
        let contents = contents.collect::<Result<Vec<_>, _>>()?;
        if contents == self.contents {
            return Ok(());
        }
        let provider = cipher_suites::provider(&[])?;
        let mut ends = Vec::new();
        for ((path, key), bytes) in self.files.iter().zip(&contents) {
            if !key.is_empty() {
                load::certified_key(&provider, (path, bytes), (key, &load::read(key)?))?;
            }
            let chain = load::chain(path, bytes)?;
            let certificates = chain.iter().flat_map(|der| Certificate::parse(der));
            let dates = Vec::from_iter(certificates.map(|it| it.not_after));
            // Bundles keep CAs that have expired long ago, and that sign nothing in use.
            let in_use = dates
                .iter()
                .filter(|it| !key.is_empty() || **it > UnixTime::now());
            let earliest = in_use.min().or(dates.iter().max()).copied();
            ends.extend(earliest.map(|end| (path.clone(), end)));
        }
        (self.contents, self.ends) = (contents, ends);
        Ok(())
    }
}
