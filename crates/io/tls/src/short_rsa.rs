//! Signs with RSA keys that are too short for AWS-LC but accepted by Go. Such certificates should be renewed, but
//! until then they work as in etcd.

use std::fmt;

use rsa::pkcs1::{RsaPrivateKeyRef, UintRef};
use rsa::pkcs8::der::Decode as _;
use rsa::pkcs8::{EncodePublicKey as _, PrivateKeyInfoRef};
use rsa::sha2::{Sha256, Sha384, Sha512};
use rsa::traits::PublicKeyParts as _;
use rsa::{BoxedUint, PrivateKey};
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
    key: PrivateKey,
    /// The public key in DER format.
    public: Vec<u8>,
}

impl fmt::Debug for ShortRsaKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ShortRsaKey({} bits)", self.key.n().bit_width())
    }
}

/// Returns the numbers of a key, or `None` if it is no RSA key.
pub(crate) fn rsa_parts<'a>(der: &'a PrivateKeyDer<'_>) -> Option<RsaPrivateKeyRef<'a>> {
    let pkcs1 = match der {
        PrivateKeyDer::Pkcs1(der) => der.secret_pkcs1_der(),
        PrivateKeyDer::Pkcs8(der) => {
            let info = PrivateKeyInfoRef::from_der(der.secret_pkcs8_der()).ok()?;
            info.algorithm
                .assert_algorithm_oid(rsa::pkcs1::ALGORITHM_OID)
                .ok()?;
            info.private_key.as_bytes()
        }
        _ => return None,
    };
    RsaPrivateKeyRef::from_der(pkcs1).ok()
}

impl ShortRsaKey {
    /// Loads a key; returns `None` for other types and lengths.
    pub(crate) fn load(der: &PrivateKeyDer<'_>) -> Option<Self> {
        let parts = rsa_parts(der)?;
        let number = |digits: UintRef<'_>| BoxedUint::from_be_slice_vartime(digits.as_bytes());
        let modulus = number(parts.modulus);
        if !(RSA_BITS_MIN..RSA_BITS_SHORT).contains(&(modulus.bit_width() as usize)) {
            return None;
        }
        // Go accepts primes of different lengths. The library's own decoder does not.
        let key = PrivateKey::from_components_with_wide_primes(
            modulus,
            number(parts.public_exponent),
            number(parts.private_exponent),
            vec![number(parts.prime1), number(parts.prime2)],
        )
        .ok()?;
        let public = key.as_public_key().to_public_key_der().ok()?.into_vec();
        Some(ShortRsaKey { key, public })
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
        let key = &self.key.key;
        match self.scheme {
            SignatureScheme::RSA_PSS_SHA256 => key.pss_sign::<Sha256>(message),
            SignatureScheme::RSA_PSS_SHA384 => key.pss_sign::<Sha384>(message),
            SignatureScheme::RSA_PKCS1_SHA256 => key.pkcs1v15_sign::<Sha256>(message),
            SignatureScheme::RSA_PKCS1_SHA384 => key.pkcs1v15_sign::<Sha384>(message),
            _ => key.pkcs1v15_sign::<Sha512>(message),
        }
        .map_err(|_| Error::General("signing failed".to_owned()))
    }

    fn scheme(&self) -> SignatureScheme {
        self.scheme
    }
}
