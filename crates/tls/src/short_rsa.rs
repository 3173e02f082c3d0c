//! Signs with RSA keys that are too short for AWS-LC but accepted by Go. Such certificates should be renewed, but
//! until then they work as in etcd.
//!
//! The crate `rsa` does not sign in constant time (RUSTSEC-2023-0071), so every signature uses blinding.

use std::fmt;

use rsa::pkcs1::DecodeRsaPrivateKey as _;
use rsa::pkcs8::{DecodePrivateKey as _, EncodePublicKey as _};
use rsa::rand_core::OsRng;
use rsa::sha2::{Sha256, Sha384, Sha512};
use rsa::signature::{RandomizedSigner as _, SignatureEncoding as _};
use rsa::traits::PublicKeyParts as _;
use rsa::{RsaPrivateKey, pkcs1v15, pss};
use rustls::pki_types::{PrivateKeyDer, SubjectPublicKeyInfoDer};
use rustls::sign::{Signer, SigningKey};
use rustls::{Error, SignatureAlgorithm, SignatureScheme};

use crate::x509::{RSA_BITS_MIN, RSA_BITS_SHORT};

/// Signature schemes for these keys in order of preference. RSASSA-PSS with SHA-512 needs more than 1024 bits.
const SCHEMES: &[SignatureScheme] = &[
    SignatureScheme::RSA_PSS_SHA256,
    SignatureScheme::RSA_PSS_SHA384,
    SignatureScheme::RSA_PKCS1_SHA256,
    SignatureScheme::RSA_PKCS1_SHA384,
    SignatureScheme::RSA_PKCS1_SHA512,
];

/// An RSA key of 1024 to 2047 bits.
#[derive(Clone)]
pub(crate) struct ShortRsaKey {
    key: RsaPrivateKey,
    /// The public key in DER format.
    public: Vec<u8>,
}

impl fmt::Debug for ShortRsaKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ShortRsaKey({} bits)", self.key.n().bits())
    }
}

impl ShortRsaKey {
    /// Loads a key; returns `None` for other types and lengths.
    pub(crate) fn load(der: &PrivateKeyDer<'_>) -> Option<Self> {
        let key = match der {
            PrivateKeyDer::Pkcs1(der) => {
                RsaPrivateKey::from_pkcs1_der(der.secret_pkcs1_der()).ok()?
            }
            PrivateKeyDer::Pkcs8(der) => {
                RsaPrivateKey::from_pkcs8_der(der.secret_pkcs8_der()).ok()?
            }
            _ => return None,
        };
        let public = key.to_public_key().to_public_key_der().ok()?.into_vec();
        (RSA_BITS_MIN..RSA_BITS_SHORT)
            .contains(&key.n().bits())
            .then_some(ShortRsaKey { key, public })
    }
}

impl SigningKey for ShortRsaKey {
    fn choose_scheme(&self, offered: &[SignatureScheme]) -> Option<Box<dyn Signer>> {
        let scheme = SCHEMES.iter().find(|scheme| offered.contains(scheme))?;
        Some(Box::new(ShortRsaSigner {
            key: self.clone(),
            scheme: *scheme,
        }))
    }

    fn public_key(&self) -> Option<SubjectPublicKeyInfoDer<'_>> {
        Some(SubjectPublicKeyInfoDer::from(self.public.as_slice()))
    }

    fn algorithm(&self) -> SignatureAlgorithm {
        SignatureAlgorithm::RSA
    }
}

#[derive(Debug)]
struct ShortRsaSigner {
    key: ShortRsaKey,
    scheme: SignatureScheme,
}

impl Signer for ShortRsaSigner {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, Error> {
        let key = self.key.key.clone();
        let mut random = OsRng;
        macro_rules! sign {
            ($signer:ty) => {
                <$signer>::new(key)
                    .try_sign_with_rng(&mut random, message)
                    .map(|signature| signature.to_vec())
            };
        }
        match self.scheme {
            SignatureScheme::RSA_PSS_SHA256 => sign!(pss::BlindedSigningKey<Sha256>),
            SignatureScheme::RSA_PSS_SHA384 => sign!(pss::BlindedSigningKey<Sha384>),
            SignatureScheme::RSA_PKCS1_SHA256 => sign!(pkcs1v15::SigningKey<Sha256>),
            SignatureScheme::RSA_PKCS1_SHA384 => sign!(pkcs1v15::SigningKey<Sha384>),
            _ => sign!(pkcs1v15::SigningKey<Sha512>),
        }
        .map_err(|_| Error::General("signing failed".to_owned()))
    }

    fn scheme(&self) -> SignatureScheme {
        self.scheme
    }
}
