//! Why a handshake or an encrypted connection failed, as a type on which callers can decide.

use std::io;

use rustls::AlertDescription as Alert;

use crate::x509::Refusal;

/// The cause of a failed handshake or connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FailureKind {
    /// The peer has sent bytes that are no TLS.
    NotTls,
    /// The peer's certificate is not signed by a trusted CA.
    UnknownCa,
    /// The peer's certificate has expired or is not valid yet.
    Expired,
    /// The peer's certificate is for other hosts.
    WrongHost,
    /// The peer has sent an alert that rejects the local certificate, or requires one.
    CertificateAlert,
    /// The peer has sent another alert.
    OtherAlert,
    /// Any other error.
    Other,
}

impl FailureKind {
    /// Finds the cause in an error of this crate's connections, or in an error that has one among its sources.
    #[must_use]
    pub fn of(error: &(dyn std::error::Error + 'static)) -> Self {
        if let Some(failure) = error.downcast_ref::<Failure>() {
            return failure.kind;
        }
        // The source of an I/O error skips the error that it wraps.
        if let Some(inner) = error.downcast_ref().and_then(io::Error::get_ref) {
            return Self::of(inner);
        }
        match error.downcast_ref() {
            Some(rustls::Error::InvalidMessage(_)) => Self::NotTls,
            Some(rustls::Error::AlertReceived(
                Alert::HandshakeFailure
                | Alert::BadCertificate
                | Alert::UnsupportedCertificate
                | Alert::CertificateRevoked
                | Alert::CertificateExpired
                | Alert::CertificateUnknown
                | Alert::UnknownCA
                | Alert::CertificateRequired,
            )) => Self::CertificateAlert,
            Some(rustls::Error::AlertReceived(_)) => Self::OtherAlert,
            _ => error.source().map_or(Self::Other, Self::of),
        }
    }
}

/// A cause with its message in Go's wording.
#[derive(Debug, thiserror::Error)]
#[error("{text}")]
pub(crate) struct Failure {
    kind: FailureKind,
    pub(crate) text: String,
}

/// Replaces the message of an error, and keeps its cause.
pub(crate) fn reworded(error: &io::Error, text: String) -> io::Error {
    let kind = FailureKind::of(error);
    io::Error::new(error.kind(), Failure { kind, text })
}

impl From<String> for Failure {
    fn from(text: String) -> Self {
        let kind = FailureKind::Other;
        Self { kind, text }
    }
}

impl From<Refusal> for Failure {
    fn from(refusal: Refusal) -> Self {
        let kind = match refusal {
            Refusal::UnknownAuthority(_) => FailureKind::UnknownCa,
            Refusal::Expired(_) => FailureKind::Expired,
            Refusal::WrongHost(_) => FailureKind::WrongHost,
            _ => FailureKind::Other,
        };
        let text = format!("tls: failed to verify certificate: {refusal}");
        Self { kind, text }
    }
}

#[cfg(test)]
mod tests {
    use super::FailureKind::*;
    use super::*;

    #[test]
    fn causes_are_found_in_the_errors_of_tls() {
        let refused = |refusal: Refusal| io::Error::other(Failure::from(refusal));
        let alert = |alert| io::Error::other(rustls::Error::AlertReceived(alert));
        let plaintext = rustls::Error::from(rustls::InvalidMessage::InvalidContentType);
        for (error, kind) in [
            (io::Error::other(plaintext), NotTls),
            (refused(Refusal::UnknownAuthority(None)), UnknownCa),
            (refused(Refusal::Expired(String::new())), Expired),
            (refused(Refusal::WrongHost(String::new())), WrongHost),
            (alert(Alert::CertificateRequired), CertificateAlert),
            (alert(Alert::CertificateExpired), CertificateAlert),
            (alert(Alert::InternalError), OtherAlert),
            (io::ErrorKind::UnexpectedEof.into(), Other),
        ] {
            let found = FailureKind::of(&reworded(&error, String::new()));
            assert_eq!(found, kind, "{error}");
        }
    }
}
