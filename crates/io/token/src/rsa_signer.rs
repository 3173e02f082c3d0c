//! Chooses the library that signs with a private RSA key.
//!
//! AWS-LC accepts only keys of 2048 to 8192 bits. etcd accepts shorter and longer keys too. The
//! crate `rsa` signs with those. It also verifies, because AWS-LC
//! rejects the long salts of etcd's older tokens. The tests `an_rsa_key_that_is_too_short_for_aws_lc_signs_too` and
//! `a_pss_signature_with_the_longest_salt_is_accepted` need it.

use aws_lc_rs::signature::RsaKeyPair;
use rsa::pkcs1::EncodeRsaPrivateKey as _;

/// An RSA key pair.
pub(crate) struct RsaSigner {
    pub private: PrivateKey,
    pub public: rsa::PublicKey,
}

/// A private key, in the form of the library that signs with it.
pub(crate) enum PrivateKey {
    AwsLc(RsaKeyPair),
    /// A key that AWS-LC rejects.
    Fallback(Box<rsa::PrivateKey>),
}

impl RsaSigner {
    pub(crate) fn new(key: rsa::PrivateKey) -> Self {
        let public = key.to_public_key();
        let der = key.to_pkcs1_der().ok();
        let private = match der.and_then(|der| RsaKeyPair::from_der(der.as_bytes()).ok()) {
            Some(pair) => PrivateKey::AwsLc(pair),
            None => PrivateKey::Fallback(Box::new(key)),
        };
        Self { private, public }
    }
}
