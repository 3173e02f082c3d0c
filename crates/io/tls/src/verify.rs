//! Verifies certificates in handshakes: the rules of `x509`, and etcd's additional conditions.
//!
//! Each handshake has its own verifier, which keeps the reason for a rejection, in Go's wording, and the names of the
//! rejected certificate.

use std::sync::Arc;

use parking_lot::Mutex;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};

use crate::check::{self, AllowList};
use crate::error::TlsError;
use crate::failure::Failure;
use crate::handshake::{self, Version};
use crate::load::{CaCerts, Revoked};
use crate::secret::SecretCas;
use crate::x509::{self, Certificate, Names, PublicKey, Purpose, Refusal, Usage};

/// etcd's error for a certificate without an allowed name.
const NOT_ALLOWED: &str = "client certificate authentication failed";

/// Ends a handshake with the alert "bad certificate".
const BAD_CERTIFICATE: Error = Error::InvalidCertificate(CertificateError::NotValidForName);

/// Why a certificate was rejected, and its names.
#[derive(Debug, Default)]
pub(crate) struct VerifyFailure {
    recorded: Mutex<Option<(Failure, Names)>>,
}

impl VerifyFailure {
    fn record(&self, failure: impl Into<Failure>, of: &CertificateDer<'_>) {
        *self.recorded.lock() = Some((failure.into(), Certificate::names_in(of)));
    }

    pub(crate) fn take(&self) -> Option<(Failure, Names)> {
        self.recorded.lock().take()
    }
}

/// The peer's certificates that could be parsed.
struct Presented {
    leaf: Certificate,
    intermediates: Vec<Certificate>,
}

impl Presented {
    fn parse(
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
    ) -> Result<Self, &'static str> {
        let presented = Presented {
            leaf: Certificate::parse(leaf)?,
            intermediates: intermediates
                .iter()
                .map(|der| Certificate::parse(der))
                .collect::<Result<_, _>>()?,
        };
        match presented.leaf.public_key {
            PublicKey::Other => Err("x509: unsupported type of public key"),
            _ => Ok(presented),
        }
    }
}

/// The certificates that one side accepts.
#[derive(Debug)]
pub(crate) struct Trusted {
    pub(crate) ca_certs: CaCerts,
    pub(crate) secret_cas: SecretCas,
    /// Restricts the certificates of `ca_certs`.
    pub(crate) allowed: AllowList,
}

impl Trusted {
    /// Verifies a chain, and returns whether its names are allowed. Every holder of the secret can sign any name, so the names in
    /// its certificates are not compared.
    fn verify(&self, presented: &Presented, purpose: Purpose<'_>) -> Result<bool, Refusal> {
        let leaf = &presented.leaf;
        if let Some(ca) = self.secret_cas.issuer_of(leaf) {
            let purpose = Purpose {
                host: None,
                ..purpose
            };
            return x509::verify(leaf, &[], std::slice::from_ref(ca), purpose).map(|()| true);
        }
        x509::verify(
            leaf,
            &presented.intermediates,
            self.ca_certs.certificates(),
            purpose,
        )?;
        let is_allowed = self.allowed.permits(&leaf.names);
        if !is_allowed {
            self.allowed.log_rejected(&leaf.names);
        }
        Ok(is_allowed)
    }
}

/// Settings shared by the verifiers of one listener.
#[derive(Debug)]
pub(crate) struct ClientVerifierConfig {
    pub(crate) trusted: Trusted,
    /// Subjects of the trusted CAs, which clients receive as a hint.
    subjects: Vec<DistinguishedName>,
}

impl ClientVerifierConfig {
    pub(crate) fn new(trusted: Trusted) -> Self {
        let cas = (trusted.ca_certs.certificates().iter()).chain(&trusted.secret_cas.0);
        let subjects = cas.map(|it| DistinguishedName::in_sequence(it.subject_content()));
        ClientVerifierConfig {
            subjects: subjects.collect(),
            trusted,
        }
    }
}

/// Verifies a client certificate.
#[derive(Debug)]
pub(crate) struct ClientVerifier {
    pub(crate) rules: Arc<ClientVerifierConfig>,
    pub(crate) revoked: Option<Result<Arc<Revoked>, TlsError>>,
    pub(crate) failure: Arc<VerifyFailure>,
}

impl ClientCertVerifier for ClientVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.rules.subjects
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let refuse = |text: String, error: Error| {
            self.failure.record(text, end_entity);
            Err(error)
        };
        let presented = match Presented::parse(end_entity, intermediates) {
            Ok(presented) => presented,
            Err(why) => {
                let text = format!("tls: failed to parse client certificate: {why}");
                return refuse(text, BAD_CERTIFICATE);
            }
        };
        let purpose = Purpose {
            usage: Usage::Client,
            host: None,
            now,
        };
        match self.rules.trusted.verify(&presented, purpose) {
            Ok(true) => {}
            Ok(false) => return refuse(NOT_ALLOWED.to_owned(), BAD_CERTIFICATE),
            Err(refusal) => {
                let text = format!("tls: failed to verify certificate: {refusal}");
                let error = match refusal {
                    Refusal::UnknownAuthority(_) => {
                        Error::InvalidCertificate(CertificateError::UnknownIssuer)
                    }
                    Refusal::Expired(_) => Error::InvalidCertificate(CertificateError::Expired),
                    _ => BAD_CERTIFICATE,
                };
                return refuse(text, error);
            }
        }
        match &self.revoked {
            None => {}
            // As in etcd, an unreadable revocation list refuses every certificate.
            Some(Err(error)) => {
                let unknown = CertificateError::UnknownRevocationStatus;
                return refuse(error.to_string(), Error::InvalidCertificate(unknown));
            }
            Some(Ok(serials)) => {
                let mut all = std::iter::once(&presented.leaf).chain(&presented.intermediates);
                if let Some(text) = all.find_map(|presented| check::revoked(serials, presented)) {
                    let revoked = CertificateError::Revoked;
                    return refuse(text, Error::InvalidCertificate(revoked));
                }
            }
        }
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        handshake::verify(Version::Tls12, message, cert, dss)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        handshake::verify(Version::Tls13, message, cert, dss)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        handshake::schemes()
    }
}

/// Settings shared by the verifiers of one client.
#[derive(Debug)]
pub(crate) struct ServerVerifierConfig {
    pub(crate) trusted: Trusted,
    /// Accept every certificate.
    pub(crate) skip: bool,
}

/// Verifies a server certificate.
#[derive(Debug)]
pub(crate) struct ServerVerifier {
    pub(crate) rules: Arc<ServerVerifierConfig>,
    pub(crate) host: String,
    pub(crate) failure: Arc<VerifyFailure>,
}

impl ServerVerifier {
    /// Returns the reason for a rejection in Go's wording.
    fn check(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), Failure> {
        let rules = &self.rules.trusted;
        if self.rules.skip {
            // The names in an unverified certificate prove nothing, so it is rejected if only some names are allowed.
            return if rules.allowed.is_unrestricted() {
                Ok(())
            } else {
                rules
                    .allowed
                    .log_rejected(&Certificate::names_in(end_entity));
                Err(NOT_ALLOWED.to_owned().into())
            };
        }
        let presented = Presented::parse(end_entity, intermediates)
            .map_err(|why| format!("tls: failed to parse certificate from server: {why}"))?;
        let purpose = Purpose {
            usage: Usage::Server,
            host: Some(&self.host),
            now,
        };
        match rules.verify(&presented, purpose)? {
            true => Ok(()),
            false => Err(NOT_ALLOWED.to_owned().into()),
        }
    }
}

impl ServerCertVerifier for ServerVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        match self.check(end_entity, intermediates, now) {
            Ok(()) => Ok(ServerCertVerified::assertion()),
            Err(failure) => {
                self.failure.record(failure, end_entity);
                Err(BAD_CERTIFICATE)
            }
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        handshake::verify(Version::Tls12, message, cert, dss)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        handshake::verify(Version::Tls13, message, cert, dss)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        handshake::schemes()
    }
}
