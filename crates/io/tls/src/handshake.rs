//! Verifies the handshake signature, by which a peer proves that it has the private key of its certificate.

use rustls::client::danger::HandshakeSignatureValid;
use rustls::pki_types::CertificateDer;
use rustls::{CertificateError, DigitallySignedStruct, Error, PeerMisbehaved, SignatureScheme};

use crate::x509::{Algorithm, Certificate, Curve, Hash, PublicKey};

/// Accepted signature schemes in order of preference. In TLS 1.3, each ECDSA scheme requires a specific curve.
const SCHEMES: &[(SignatureScheme, Algorithm, Option<Curve>)] = &[
    (
        SignatureScheme::ECDSA_NISTP256_SHA256,
        Algorithm::Ecdsa(Hash::Sha256),
        Some(Curve::P256),
    ),
    (
        SignatureScheme::ECDSA_NISTP384_SHA384,
        Algorithm::Ecdsa(Hash::Sha384),
        Some(Curve::P384),
    ),
    (
        SignatureScheme::ECDSA_NISTP521_SHA512,
        Algorithm::Ecdsa(Hash::Sha512),
        Some(Curve::P521),
    ),
    (SignatureScheme::ED25519, Algorithm::Ed25519, None),
    (
        SignatureScheme::RSA_PSS_SHA256,
        Algorithm::RsaPss(Hash::Sha256),
        None,
    ),
    (
        SignatureScheme::RSA_PSS_SHA384,
        Algorithm::RsaPss(Hash::Sha384),
        None,
    ),
    (
        SignatureScheme::RSA_PSS_SHA512,
        Algorithm::RsaPss(Hash::Sha512),
        None,
    ),
    (
        SignatureScheme::RSA_PKCS1_SHA256,
        Algorithm::RsaPkcs1(Hash::Sha256),
        None,
    ),
    (
        SignatureScheme::RSA_PKCS1_SHA384,
        Algorithm::RsaPkcs1(Hash::Sha384),
        None,
    ),
    (
        SignatureScheme::RSA_PKCS1_SHA512,
        Algorithm::RsaPkcs1(Hash::Sha512),
        None,
    ),
];

/// The TLS version of a signature.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Version {
    Tls12,
    Tls13,
}

/// Returns the signature schemes to offer to the peer.
pub(crate) fn schemes() -> Vec<SignatureScheme> {
    SCHEMES.iter().map(|(scheme, ..)| *scheme).collect()
}

/// Verifies the signature of a handshake.
pub(crate) fn verify(
    version: Version,
    message: &[u8],
    certificate: &CertificateDer<'_>,
    signed: &DigitallySignedStruct,
) -> Result<HandshakeSignatureValid, Error> {
    let known = SCHEMES.iter().find(|(scheme, ..)| *scheme == signed.scheme);
    let Some((_, algorithm, curve)) = known else {
        return Err(PeerMisbehaved::SignedHandshakeWithUnadvertisedSigScheme.into());
    };
    let certificate = Certificate::parse(certificate)
        .map_err(|_| Error::InvalidCertificate(CertificateError::BadEncoding))?;
    let key = &certificate.public_key;
    let allowed = version == Version::Tls12
        || match (algorithm, key) {
            (Algorithm::RsaPkcs1(_), _) => false,
            (Algorithm::Ecdsa(_), PublicKey::Ecdsa(has, _)) => Some(*has) == *curve,
            _ => true,
        };
    if !allowed {
        return Err(PeerMisbehaved::SignedHandshakeWithUnadvertisedSigScheme.into());
    }
    key.verify(*algorithm, message, signed.signature())
        .map(|()| HandshakeSignatureValid::assertion())
        .map_err(|_| Error::InvalidCertificate(CertificateError::BadSignature))
}
