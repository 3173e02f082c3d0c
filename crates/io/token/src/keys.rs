//! Reads key files in the PEM formats that etcd's library supports for each signature method.

use aws_lc_rs::signature::{self as aws_lc, EcdsaKeyPair, Ed25519KeyPair};
use rsa::BoxedUint;
use rsa::pkcs1::{RsaPrivateKeyRef, RsaPublicKeyRef, UintRef};
use rsa::pkcs8::{ObjectIdentifier, PrivateKeyInfoRef, SubjectPublicKeyInfoRef};
use sec1::EcPrivateKey;
use sec1::der::{Decode as _, Encode as _};

use crate::error::Error;
use crate::method::{Curve, Family, Signer, Verifier};
use crate::rsa_signer::RsaSigner;

const RSA: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.2.840.113549.1.1.1");
const EC: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.2.840.10045.2.1");
pub(crate) const P256: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.2.840.10045.3.1.7");
const P384: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.3.132.0.34");
pub(crate) const P521: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.3.132.0.35");
const ED25519: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.3.101.112");

/// Maximum length of an RSA key, in bits. Verifying signatures of longer keys takes too long.
const RSA_BITS_MAX: usize = 16_384;

const NOT_PEM: &str = "invalid key: Key must be a PEM encoded PKCS1 or PKCS8 key";

/// The keys of a member.
pub(crate) struct Keys {
    /// The private key; `None` if the member only verifies tokens.
    pub signer: Option<Signer>,
    pub verifier: Verifier,
}

fn key_error(text: &str) -> Error {
    Error::Key(text.into())
}

/// Returns a function that describes why this kind of key is not valid DER.
fn malformed(kind: &str) -> impl Fn(sec1::der::Error) -> Error + Copy {
    move |error| Error::Key(format!("x509: failed to parse {kind} key: {error}"))
}

pub(crate) fn curve(name: ObjectIdentifier) -> Option<Curve> {
    let (method, algorithm) = match name {
        P256 => ("ES256", &aws_lc::ECDSA_P256_SHA256_FIXED_SIGNING),
        P384 => ("ES384", &aws_lc::ECDSA_P384_SHA384_FIXED_SIGNING),
        P521 => ("ES512", &aws_lc::ECDSA_P521_SHA512_FIXED_SIGNING),
        _ => return None,
    };
    Some(Curve { method, algorithm })
}

/// Returns the content of the first PEM block, regardless of its label.
fn block(file: &[u8]) -> Result<Vec<u8>, Error> {
    pem::parse(file)
        .map(pem::Pem::into_contents)
        .map_err(|_| key_error(NOT_PEM))
}

impl Keys {
    pub(crate) fn new(family: Family, private: &[u8], public: &[u8]) -> Result<Self, Error> {
        let signer = match family {
            _ if private.is_empty() => None,
            Family::Rsa | Family::Pss => Some(rsa_private(&block(private)?)?),
            Family::Ec => Some(ec_private(&block(private)?)?),
            Family::Ed => Some(ed_private(&block(private)?)?),
            Family::Hmac => Some(Signer::Hmac(private.to_vec())),
        };
        let given = match public.is_empty() || family == Family::Hmac {
            true => None,
            false => Some(public_key(family, &block(public)?)?),
        };
        let verifier = match (signer.as_ref().map(Signer::verifier).transpose()?, given) {
            (Some(derived), Some(given)) if !given.same(&derived) => Err(Error::KeyMismatch),
            (derived, given) => derived.or(given).ok_or(Error::MissingKey),
        }?;
        Ok(Keys { signer, verifier })
    }
}

fn number(digits: UintRef<'_>) -> BoxedUint {
    BoxedUint::from_be_slice_vartime(digits.as_bytes())
}

/// Parses a private RSA key in PKCS #1 or PKCS #8 format.
fn rsa_private(der: &[u8]) -> Result<Signer, Error> {
    let key = RsaPrivateKeyRef::from_der(der).or_else(|_| {
        let info = PrivateKeyInfoRef::from_der(der).map_err(malformed("private"))?;
        if info.algorithm.oid != RSA {
            return Err(key_error("key is not a valid RSA private key"));
        }
        RsaPrivateKeyRef::from_der(info.private_key.as_bytes()).map_err(malformed("private"))
    })?;
    if key.modulus.as_bytes().len() * 8 > RSA_BITS_MAX {
        return Err(Error::Key(format!(
            "the RSA key has more than {RSA_BITS_MAX} bits"
        )));
    }
    // Go accepts primes of different lengths.
    rsa::PrivateKey::from_components_with_wide_primes(
        number(key.modulus),
        number(key.public_exponent),
        number(key.private_exponent),
        vec![number(key.prime1), number(key.prime2)],
    )
    .map(|key| Signer::Rsa(RsaSigner::new(key)))
    .map_err(|error| Error::Key(format!("crypto/rsa: invalid private key: {error}")))
}

/// Parses a private ECDSA key in SEC 1 or PKCS #8 format.
fn ec_private(der: &[u8]) -> Result<Signer, Error> {
    let malformed = malformed("EC private");
    let (name, mut key) = if let Ok(key) = EcPrivateKey::from_der(der) {
        (key.parameters.and_then(|it| it.named_curve()), key)
    } else {
        let info = PrivateKeyInfoRef::from_der(der).map_err(malformed)?;
        if info.algorithm.oid != EC {
            return Err(key_error("key is not a valid ECDSA private key"));
        }
        let key = EcPrivateKey::from_der(info.private_key.as_bytes()).map_err(malformed)?;
        (info.algorithm.parameters_oid().ok(), key)
    };
    let curve = name
        .and_then(curve)
        .ok_or_else(|| key_error("x509: unknown elliptic curve"))?;
    // Go reads only the secret number. AWS-LC would reject a key whose other fields contradict it.
    (key.parameters, key.public_key) = (None, None);
    EcdsaKeyPair::from_private_key_der(curve.algorithm, &key.to_der().map_err(malformed)?)
        .map(|key| Signer::Ec(curve, key))
        .map_err(|_| key_error("x509: invalid elliptic curve private key value"))
}

/// Parses a private Ed25519 key in PKCS #8 format.
fn ed_private(der: &[u8]) -> Result<Signer, Error> {
    let info = PrivateKeyInfoRef::from_der(der).map_err(malformed("private"))?;
    if info.algorithm.oid != ED25519 {
        return Err(key_error("key is not a valid Ed25519 private key"));
    }
    // The seed is an OCTET STRING of 32 bytes.
    let key = match (
        info.private_key.as_bytes(),
        info.public_key.map(|bits| bits.raw_bytes()),
    ) {
        ([4, 32, seed @ ..], None) => Ed25519KeyPair::from_seed_unchecked(seed).ok(),
        ([4, 32, seed @ ..], Some(public)) => {
            Ed25519KeyPair::from_seed_and_public_key(seed, public).ok()
        }
        _ => None,
    };
    key.map(Signer::Ed)
        .ok_or_else(|| key_error("x509: invalid Ed25519 private key"))
}

/// Parses a public key, or takes it from a certificate.
fn public_key(family: Family, der: &[u8]) -> Result<Verifier, Error> {
    let der = match x509_parser::parse_x509_certificate(der) {
        // etcd does not accept certificates for Ed25519.
        Ok(([], certificate)) if family != Family::Ed => {
            certificate.tbs_certificate.subject_pki.raw
        }
        _ => der,
    };
    let wrong_type = match family {
        Family::Ec => "key is not a valid ECDSA public key",
        Family::Ed => "key is not a valid Ed25519 public key",
        _ => "key is not a valid RSA public key",
    };
    let info = match SubjectPublicKeyInfoRef::from_der(der) {
        Ok(info) => info,
        Err(error) => {
            return match (family, RsaPublicKeyRef::from_der(der)) {
                (Family::Rsa | Family::Pss, Ok(key)) => rsa_public(&key),
                _ => Err(malformed("public")(error)),
            };
        }
    };
    let bits = info.subject_public_key.raw_bytes();
    match (family, info.algorithm.oid) {
        (Family::Rsa | Family::Pss, RSA) => {
            let key = RsaPublicKeyRef::from_der(bits)
                .map_err(|error| Error::Key(format!("x509: invalid RSA public key: {error}")))?;
            rsa_public(&key)
        }
        (Family::Ec, EC) => match info.algorithm.parameters_oid().ok().and_then(curve) {
            Some(curve) => Verifier::ec(curve, bits),
            None => Err(key_error("x509: unsupported elliptic curve")),
        },
        (Family::Ed, ED25519) => Verifier::ed(bits),
        _ => Err(key_error(wrong_type)),
    }
}

fn rsa_public(key: &RsaPublicKeyRef<'_>) -> Result<Verifier, Error> {
    // A private key has no minimum length either.
    rsa::PublicKey::new_with_size_limits(
        number(key.modulus),
        number(key.public_exponent),
        1..=RSA_BITS_MAX,
    )
    .map(Verifier::Rsa)
    .map_err(|error| Error::Key(format!("x509: invalid RSA public key: {error}")))
}
