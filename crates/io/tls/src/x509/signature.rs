//! Verifies signatures of certificates and handshakes.
//!
//! AWS-LC does the verification, except for short RSA keys, which it rejects and Go accepts.

use aws_lc_rs::signature::{self, UnparsedPublicKey, VerificationAlgorithm};
use rsa::pkcs1::DecodeRsaPublicKey as _;
use rsa::sha2::{Sha256, Sha384, Sha512};
use rsa::traits::PublicKeyParts as _;
use x509_parser::asn1_rs::{Oid, Tag};
use x509_parser::oid_registry::{
    OID_EC_P256, OID_HASH_SHA1, OID_KEY_TYPE_EC_PUBLIC_KEY, OID_NIST_EC_P384, OID_NIST_EC_P521,
    OID_NIST_HASH_SHA256, OID_NIST_HASH_SHA384, OID_NIST_HASH_SHA512, OID_PKCS1_MD5WITHRSAENC,
    OID_PKCS1_RSAENCRYPTION, OID_PKCS1_RSASSAPSS, OID_PKCS1_SHA1WITHRSA, OID_PKCS1_SHA256WITHRSA,
    OID_PKCS1_SHA384WITHRSA, OID_PKCS1_SHA512WITHRSA, OID_SIG_ECDSA_WITH_SHA256,
    OID_SIG_ECDSA_WITH_SHA384, OID_SIG_ECDSA_WITH_SHA512, OID_SIG_ED25519,
};
use x509_parser::signature_algorithm::RsaSsaPssParams;
use x509_parser::x509::{AlgorithmIdentifier, SubjectPublicKeyInfo};

/// Minimum length of RSA keys in Go, in bits.
pub(crate) const RSA_BITS_MIN: usize = 1024;
/// Minimum length of RSA keys in AWS-LC, in bits.
pub(crate) const RSA_BITS_SHORT: usize = 2048;

/// Hash functions of signatures.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Hash {
    Sha256,
    Sha384,
    Sha512,
}

/// Signature algorithms.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Algorithm {
    RsaPkcs1(Hash),
    RsaPss(Hash),
    Ecdsa(Hash),
    Ed25519,
}

/// Curves of ECDSA keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Curve {
    P256,
    P384,
    P521,
}

/// A public key that verifies signatures.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum PublicKey {
    /// Length in bits and key in PKCS #1 format.
    Rsa(usize, Vec<u8>),
    /// Curve and public point.
    Ecdsa(Curve, Vec<u8>),
    Ed25519(Vec<u8>),
    /// A type of key that TLS signatures do not support.
    Other,
}

impl PublicKey {
    pub(super) fn parse(info: &SubjectPublicKeyInfo<'_>) -> Result<Self, &'static str> {
        let kind = &info.algorithm.algorithm;
        let parameters = info.algorithm.parameters.as_ref();
        let bytes = info.subject_public_key.data.to_vec();
        if *kind == OID_PKCS1_RSAENCRYPTION {
            if parameters.is_none_or(|parameters| parameters.tag() != Tag::Null) {
                return Err("x509: RSA key missing NULL parameters");
            }
            let key = rsa::pkcs1::RsaPublicKeyRef::try_from(bytes.as_slice())
                .map_err(|_| "x509: invalid RSA public key")?;
            let modulus = key.modulus.as_bytes();
            let zeros = modulus.first().map_or(0, |byte| byte.leading_zeros());
            return Ok(PublicKey::Rsa(
                (modulus.len() * 8).saturating_sub(zeros as usize),
                bytes,
            ));
        }
        if *kind == OID_KEY_TYPE_EC_PUBLIC_KEY {
            let curve = parameters.and_then(|parameters| Oid::try_from(parameters).ok());
            let curve = curve.ok_or("x509: invalid ECDSA parameters")?;
            let curve = [
                (OID_EC_P256, Curve::P256),
                (OID_NIST_EC_P384, Curve::P384),
                (OID_NIST_EC_P521, Curve::P521),
            ]
            .into_iter()
            .find_map(|(known, name)| (known == curve).then_some(name));
            return Ok(PublicKey::Ecdsa(
                curve.ok_or("x509: unsupported elliptic curve")?,
                bytes,
            ));
        }
        if *kind == OID_SIG_ED25519 {
            return Ok(PublicKey::Ed25519(bytes));
        }
        Ok(PublicKey::Other)
    }

    /// Verifies a signature of this key.
    pub(crate) fn verify(
        &self,
        algorithm: Algorithm,
        message: &[u8],
        signature: &[u8],
    ) -> Result<(), &'static str> {
        const MISMATCH: &str = "x509: signature algorithm does not fit the public key";
        let failed = match self {
            PublicKey::Ecdsa(..) => "x509: ECDSA verification failure",
            PublicKey::Ed25519(_) => "x509: Ed25519 verification failure",
            PublicKey::Rsa(..) | PublicKey::Other => "crypto/rsa: verification error",
        };
        let (with, key): (&'static dyn VerificationAlgorithm, &Vec<u8>) = match (self, algorithm) {
            (PublicKey::Rsa(bits, key), Algorithm::RsaPkcs1(_) | Algorithm::RsaPss(_))
                if *bits < RSA_BITS_SHORT =>
            {
                return verify_short(key, algorithm, message, signature).ok_or(failed);
            }
            (PublicKey::Rsa(_, key), Algorithm::RsaPkcs1(hash)) => {
                let with: &'static dyn VerificationAlgorithm = match hash {
                    Hash::Sha256 => &signature::RSA_PKCS1_2048_8192_SHA256,
                    Hash::Sha384 => &signature::RSA_PKCS1_2048_8192_SHA384,
                    Hash::Sha512 => &signature::RSA_PKCS1_2048_8192_SHA512,
                };
                (with, key)
            }
            (PublicKey::Rsa(_, key), Algorithm::RsaPss(hash)) => {
                let with: &'static dyn VerificationAlgorithm = match hash {
                    Hash::Sha256 => &signature::RSA_PSS_2048_8192_SHA256,
                    Hash::Sha384 => &signature::RSA_PSS_2048_8192_SHA384,
                    Hash::Sha512 => &signature::RSA_PSS_2048_8192_SHA512,
                };
                (with, key)
            }
            (PublicKey::Ecdsa(curve, key), Algorithm::Ecdsa(hash)) => {
                let with: &'static dyn VerificationAlgorithm = match (curve, hash) {
                    (Curve::P256, Hash::Sha256) => &signature::ECDSA_P256_SHA256_ASN1,
                    (Curve::P256, Hash::Sha384) => &signature::ECDSA_P256_SHA384_ASN1,
                    (Curve::P256, Hash::Sha512) => &signature::ECDSA_P256_SHA512_ASN1,
                    (Curve::P384, Hash::Sha256) => &signature::ECDSA_P384_SHA256_ASN1,
                    (Curve::P384, Hash::Sha384) => &signature::ECDSA_P384_SHA384_ASN1,
                    (Curve::P384, Hash::Sha512) => &signature::ECDSA_P384_SHA512_ASN1,
                    (Curve::P521, Hash::Sha256) => &signature::ECDSA_P521_SHA256_ASN1,
                    (Curve::P521, Hash::Sha384) => &signature::ECDSA_P521_SHA384_ASN1,
                    (Curve::P521, Hash::Sha512) => &signature::ECDSA_P521_SHA512_ASN1,
                };
                (with, key)
            }
            (PublicKey::Ed25519(key), Algorithm::Ed25519) => (&signature::ED25519, key),
            _ => return Err(MISMATCH),
        };
        UnparsedPublicKey::new(with, key)
            .verify(message, signature)
            .map_err(|_| failed)
    }
}

/// Verifies a signature of an RSA key that is too short for AWS-LC.
fn verify_short(key: &[u8], algorithm: Algorithm, message: &[u8], signed: &[u8]) -> Option<()> {
    let key = rsa::PublicKey::from_pkcs1_der(key).ok()?;
    if (key.n().bit_width() as usize) < RSA_BITS_MIN {
        return None;
    }
    match algorithm {
        Algorithm::RsaPkcs1(Hash::Sha256) => key.pkcs1v15_verify::<Sha256>(message, signed),
        Algorithm::RsaPkcs1(Hash::Sha384) => key.pkcs1v15_verify::<Sha384>(message, signed),
        Algorithm::RsaPkcs1(Hash::Sha512) => key.pkcs1v15_verify::<Sha512>(message, signed),
        Algorithm::RsaPss(Hash::Sha256) => key.pss_verify::<Sha256>(message, signed),
        Algorithm::RsaPss(Hash::Sha384) => key.pss_verify::<Sha384>(message, signed),
        Algorithm::RsaPss(Hash::Sha512) => key.pss_verify::<Sha512>(message, signed),
        Algorithm::Ecdsa(_) | Algorithm::Ed25519 => return None,
    }
    .ok()
}

/// The signature algorithm in a certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SignedWith {
    Known(Algorithm),
    /// An insecure hash function.
    Insecure(&'static str),
    Unknown,
}

impl SignedWith {
    pub(super) fn parse(identifier: &AlgorithmIdentifier<'_>) -> Self {
        let oid = &identifier.algorithm;
        if *oid == OID_PKCS1_RSASSAPSS {
            return pss_hash(identifier).map_or(SignedWith::Unknown, |hash| {
                SignedWith::Known(Algorithm::RsaPss(hash))
            });
        }
        let known = |algorithm| SignedWith::Known(algorithm);
        [
            (
                OID_PKCS1_SHA256WITHRSA,
                known(Algorithm::RsaPkcs1(Hash::Sha256)),
            ),
            (
                OID_PKCS1_SHA384WITHRSA,
                known(Algorithm::RsaPkcs1(Hash::Sha384)),
            ),
            (
                OID_PKCS1_SHA512WITHRSA,
                known(Algorithm::RsaPkcs1(Hash::Sha512)),
            ),
            (
                OID_SIG_ECDSA_WITH_SHA256,
                known(Algorithm::Ecdsa(Hash::Sha256)),
            ),
            (
                OID_SIG_ECDSA_WITH_SHA384,
                known(Algorithm::Ecdsa(Hash::Sha384)),
            ),
            (
                OID_SIG_ECDSA_WITH_SHA512,
                known(Algorithm::Ecdsa(Hash::Sha512)),
            ),
            (OID_SIG_ED25519, known(Algorithm::Ed25519)),
            (OID_PKCS1_MD5WITHRSAENC, SignedWith::Insecure("MD5-RSA")),
            (OID_PKCS1_SHA1WITHRSA, SignedWith::Insecure("SHA1-RSA")),
        ]
        .into_iter()
        .find_map(|(id, with)| (id == *oid).then_some(with))
        .unwrap_or(SignedWith::Unknown)
    }
}

/// Returns the hash function of RSASSA-PSS. As in Go, it must be the same in all parameters, and the salt must have
/// its length.
fn pss_hash(identifier: &AlgorithmIdentifier<'_>) -> Option<Hash> {
    let parameters = RsaSsaPssParams::try_from(identifier.parameters.as_ref()?).ok()?;
    let oid = parameters.hash_algorithm_oid();
    let mask = parameters.mask_gen_algorithm().ok()?;
    if mask.hash != *oid || mask.hash == OID_HASH_SHA1 || parameters.trailer_field() != 1 {
        return None;
    }
    [
        (OID_NIST_HASH_SHA256, Hash::Sha256, 32),
        (OID_NIST_HASH_SHA384, Hash::Sha384, 48),
        (OID_NIST_HASH_SHA512, Hash::Sha512, 64),
    ]
    .into_iter()
    .find_map(|(id, hash, salt)| (id == *oid && parameters.salt_length() == salt).then_some(hash))
}
