//! The signature methods: their key types, signing and verification.
//!
//! The configuration selects the method and its key type. A token never does.

use aws_lc_rs::encoding::AsDer as _;
use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{
    self as aws_lc, EcdsaKeyPair, Ed25519KeyPair, KeyPair as _, ParsedPublicKey, RsaEncoding,
};
use aws_lc_rs::{digest, hmac};
use rsa::sha2::{Sha256, Sha384, Sha512};
use rsa::traits::PublicKeyParts as _;
use rsa::{Pkcs1v15Sign, Pss};

use crate::error::Error;
use crate::rsa_signer::{PrivateKey, RsaSigner};

/// The key type of a method.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Family {
    Rsa,
    Pss,
    Ec,
    Ed,
    Hmac,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Hash {
    Sha256,
    Sha384,
    Sha512,
}

/// A signature method.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Method {
    /// The name in a token's header.
    pub name: &'static str,
    pub family: Family,
    hash: Hash,
}

const METHODS: &[Method] = &[
    method("RS256", Family::Rsa, Hash::Sha256),
    method("RS384", Family::Rsa, Hash::Sha384),
    method("RS512", Family::Rsa, Hash::Sha512),
    method("PS256", Family::Pss, Hash::Sha256),
    method("PS384", Family::Pss, Hash::Sha384),
    method("PS512", Family::Pss, Hash::Sha512),
    method("ES256", Family::Ec, Hash::Sha256),
    method("ES384", Family::Ec, Hash::Sha384),
    method("ES512", Family::Ec, Hash::Sha512),
    method("HS256", Family::Hmac, Hash::Sha256),
    method("HS384", Family::Hmac, Hash::Sha384),
    method("HS512", Family::Hmac, Hash::Sha512),
    method("EdDSA", Family::Ed, Hash::Sha512),
];

const fn method(name: &'static str, family: Family, hash: Hash) -> Method {
    Method { name, family, hash }
}

/// The result of looking up a method's name.
pub(crate) enum ParsedMethod {
    Method(Method),
    /// `none`: tokens without a signature.
    Unsigned,
    Unknown,
}

/// A curve of ECDSA.
#[derive(Clone, Copy)]
pub(crate) struct Curve {
    /// The name of the only method that uses it.
    pub method: &'static str,
    pub algorithm: &'static aws_lc::EcdsaSigningAlgorithm,
}

/// A private key or shared secret.
pub(crate) enum Signer {
    Rsa(RsaSigner),
    Ec(Curve, EcdsaKeyPair),
    Ed(Ed25519KeyPair),
    Hmac(Vec<u8>),
}

/// A public key or shared secret.
pub(crate) enum Verifier {
    Rsa(rsa::PublicKey),
    /// A key of ECDSA or EdDSA, after the name of the only method that uses its curve.
    Point(&'static str, ParsedPublicKey),
    Hmac(Vec<u8>),
}

impl Signer {
    /// Returns the key that verifies this key's signatures.
    pub(crate) fn verifier(&self) -> Result<Verifier, Error> {
        match self {
            Signer::Rsa(key) => Ok(Verifier::Rsa(key.public.clone())),
            Signer::Ec(curve, key) => Verifier::ec(*curve, key.public_key().as_ref()),
            Signer::Ed(key) => Verifier::ed(key.public_key().as_ref()),
            Signer::Hmac(secret) => Ok(Verifier::Hmac(secret.clone())),
        }
    }
}

impl Verifier {
    pub(crate) fn ec(curve: Curve, point: &[u8]) -> Result<Self, Error> {
        ParsedPublicKey::new(&**curve.algorithm, point)
            .map(|key| Verifier::Point(curve.method, key))
            .map_err(|_| Error::Key("x509: failed to unmarshal elliptic curve point".into()))
    }

    pub(crate) fn ed(point: &[u8]) -> Result<Self, Error> {
        ParsedPublicKey::new(&aws_lc::ED25519, point)
            .map(|key| Verifier::Point("EdDSA", key))
            .map_err(|_| Error::Key("x509: wrong Ed25519 public key size".into()))
    }

    /// Whether both are the same public key.
    pub(crate) fn same(&self, other: &Verifier) -> bool {
        match (self, other) {
            (Verifier::Rsa(a), Verifier::Rsa(b)) => a == b,
            // Encode both again, because a file may have the point in compressed form.
            (Verifier::Point(_, a), Verifier::Point(_, b)) => {
                matches!((a.as_der(), b.as_der()), (Ok(a), Ok(b)) if a.as_ref() == b.as_ref())
            }
            _ => false,
        }
    }
}

impl Hash {
    fn hmac(self) -> hmac::Algorithm {
        match self {
            Hash::Sha256 => hmac::HMAC_SHA256,
            Hash::Sha384 => hmac::HMAC_SHA384,
            Hash::Sha512 => hmac::HMAC_SHA512,
        }
    }

    fn of(self, input: &[u8]) -> Vec<u8> {
        let algorithm = self.hmac().digest_algorithm();
        digest::digest(algorithm, input).as_ref().to_vec()
    }

    fn bytes(self) -> usize {
        self.hmac().digest_algorithm().output_len()
    }

    fn pkcs1(self) -> Pkcs1v15Sign {
        match self {
            Hash::Sha256 => Pkcs1v15Sign::new::<Sha256>(),
            Hash::Sha384 => Pkcs1v15Sign::new::<Sha384>(),
            Hash::Sha512 => Pkcs1v15Sign::new::<Sha512>(),
        }
    }

    fn sign_pss(self, key: &rsa::PrivateKey, salt: usize, hashed: &[u8]) -> rsa::Result<Vec<u8>> {
        match self {
            Hash::Sha256 => key.sign(Pss::<Sha256>::new_with_salt(salt), hashed),
            Hash::Sha384 => key.sign(Pss::<Sha384>::new_with_salt(salt), hashed),
            Hash::Sha512 => key.sign(Pss::<Sha512>::new_with_salt(salt), hashed),
        }
    }

    fn verify_pss(
        self,
        key: &rsa::PublicKey,
        salt: usize,
        hashed: &[u8],
        signature: &[u8],
    ) -> bool {
        match self {
            Hash::Sha256 => key.verify(Pss::<Sha256>::new_with_salt(salt), hashed, signature),
            Hash::Sha384 => key.verify(Pss::<Sha384>::new_with_salt(salt), hashed, signature),
            Hash::Sha512 => key.verify(Pss::<Sha512>::new_with_salt(salt), hashed, signature),
        }
        .is_ok()
    }
}

impl Method {
    pub(crate) fn named(name: &str) -> ParsedMethod {
        match METHODS.iter().find(|method| method.name == name) {
            Some(method) => ParsedMethod::Method(*method),
            None if name == "none" => ParsedMethod::Unsigned,
            None => ParsedMethod::Unknown,
        }
    }

    /// Signs `input`.
    pub(crate) fn sign(self, key: &Signer, input: &[u8]) -> Result<Vec<u8>, Error> {
        let signature = match (self.family, key) {
            (Family::Rsa | Family::Pss, Signer::Rsa(key)) => return self.sign_rsa(key, input),
            (Family::Hmac, Signer::Hmac(secret)) => {
                let key = hmac::Key::new(self.hash.hmac(), secret);
                return Ok(hmac::sign(&key, input).as_ref().to_vec());
            }
            (Family::Ec, Signer::Ec(curve, key)) if curve.method == self.name => {
                key.sign(&SystemRandom::new(), input)
            }
            (Family::Ed, Signer::Ed(key)) => key.try_sign(input),
            // etcd's message for a key with another curve.
            _ => return Err(Error::Sign("key is invalid".into())),
        };
        let signature = signature.map_err(|_| Error::Sign("signature error".into()))?;
        Ok(signature.as_ref().to_vec())
    }

    fn sign_rsa(self, key: &RsaSigner, input: &[u8]) -> Result<Vec<u8>, Error> {
        let Method { family, hash, .. } = self;
        match &key.private {
            PrivateKey::AwsLc(key) => {
                let encoding: &'static dyn RsaEncoding = match (family, hash) {
                    (Family::Pss, Hash::Sha256) => &aws_lc::RSA_PSS_SHA256,
                    (Family::Pss, Hash::Sha384) => &aws_lc::RSA_PSS_SHA384,
                    (Family::Pss, Hash::Sha512) => &aws_lc::RSA_PSS_SHA512,
                    (_, Hash::Sha256) => &aws_lc::RSA_PKCS1_SHA256,
                    (_, Hash::Sha384) => &aws_lc::RSA_PKCS1_SHA384,
                    (_, Hash::Sha512) => &aws_lc::RSA_PKCS1_SHA512,
                };
                let mut signature = vec![0; key.public_modulus_len()];
                key.sign(encoding, &SystemRandom::new(), input, &mut signature)
                    .map_err(|_| Error::Sign("crypto/rsa: signing failed".into()))?;
                Ok(signature)
            }
            // Both schemes use blinding.
            PrivateKey::Fallback(key) => match family {
                Family::Pss => hash.sign_pss(key, hash.bytes(), &hash.of(input)),
                _ => key.sign(hash.pkcs1(), &hash.of(input)),
            }
            .map_err(|error| Error::Sign(error.to_string())),
        }
    }

    /// Whether `signature` is valid for `input`.
    pub(crate) fn verify(self, key: &Verifier, input: &[u8], signature: &[u8]) -> bool {
        match (self.family, self.hash, key) {
            (Family::Rsa, hash, Verifier::Rsa(key)) => {
                key.verify(hash.pkcs1(), &hash.of(input), signature).is_ok()
            }
            (Family::Pss, hash, Verifier::Rsa(key)) => {
                // Accept a salt as long as the hash (RFC 7518), and one of the maximum length, which older members
                // use.
                let encoded = (key.n().bit_width() as usize - 1).div_ceil(8);
                let room = encoded.saturating_sub(hash.bytes() + 2);
                let hashed = hash.of(input);
                [hash.bytes(), room]
                    .into_iter()
                    .any(|salt| hash.verify_pss(key, salt, &hashed, signature))
            }
            (_, _, Verifier::Point(method, key)) => {
                *method == self.name && key.verify_sig(input, signature).is_ok()
            }
            // The comparison takes constant time.
            (Family::Hmac, hash, Verifier::Hmac(secret)) => {
                hmac::verify(&hmac::Key::new(hash.hmac(), secret), input, signature).is_ok()
            }
            _ => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keys::{P256, P521, curve};
    use base64::Engine as _;
    use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;

    fn bytes(text: &str) -> Vec<u8> {
        BASE64.decode(text).expect("a literal of this test")
    }

    fn point(name: rsa::pkcs8::ObjectIdentifier, x: &str, y: &str) -> Verifier {
        let point = [vec![4], bytes(x), bytes(y)].concat();
        Verifier::ec(curve(name).expect("a curve"), &point).expect("a point of the curve")
    }

    fn public(key: &Signer) -> Verifier {
        key.verifier().expect("a valid key")
    }

    fn method(name: &str) -> Method {
        match Method::named(name) {
            ParsedMethod::Method(method) => method,
            _ => panic!("{name}"),
        }
    }

    #[track_caller]
    fn accepts(name: &str, key: &Verifier, token: &str) {
        let (input, signature) = token.rsplit_once('.').expect("three parts");
        let mut signature = bytes(signature);
        assert!(method(name).verify(key, input.as_bytes(), &signature));
        signature[3] ^= 1;
        assert!(!method(name).verify(key, input.as_bytes(), &signature));
    }

    /// RFC 7515, A.1.
    #[test]
    fn the_hs256_example_of_rfc_7515_is_accepted() {
        let key = bytes(
            "AyM1SysPpbyDfgZld3umj1qzKObwVMkoqQ-EstJQLr_T-1qS0gZH75aKtMN3Yj0iPS4hcgUuTwjAzZr1Z9CAow",
        );
        accepts(
            "HS256",
            &Verifier::Hmac(key),
            "eyJ0eXAiOiJKV1QiLA0KICJhbGciOiJIUzI1NiJ9.eyJpc3MiOiJqb2UiLA0KICJleHAiOjEzMDA4MTkzODAsDQogImh0dHA6Ly9leGFtcGxlLmNvbS9pc19yb290Ijp0cnVlfQ.dBjftJeZ4CVP-mB92K27uhbUJU1p1r_wW1gFWFOEjXk",
        );
    }

    /// RFC 7515, A.3.
    #[test]
    fn the_es256_example_of_rfc_7515_is_accepted() {
        let key = point(
            P256,
            "f83OJ3D2xF1Bg8vub9tLe1gHMzV76e8Tus9uPHvRVEU",
            "x_FEzRu9m36HLN_tue659LNpXW6pCyStikYjKIWI5a0",
        );
        accepts(
            "ES256",
            &key,
            "eyJhbGciOiJFUzI1NiJ9.eyJpc3MiOiJqb2UiLA0KICJleHAiOjEzMDA4MTkzODAsDQogImh0dHA6Ly9leGFtcGxlLmNvbS9pc19yb290Ijp0cnVlfQ.DtEhU3ljbEg8L38VWAfUAqOyKAM6-Xx-F4GawxaepmXFCgfTjDxw5djxLa8ISlSApmWQxfKTUJqPP3-Kg6NU1Q",
        );
    }

    /// RFC 7515, A.4.
    #[test]
    fn the_es512_example_of_rfc_7515_is_accepted() {
        let key = point(
            P521,
            "AekpBQ8ST8a8VcfVOTNl353vSrDCLLJXmPk06wTjxrrjcBpXp5EOnYG_NjFZ6OvLFV1jSfS9tsz4qUxcWceqwQGk",
            "ADSmRA43Z1DSNx_RvcLI87cdL07l6jQyyBXMoxVg_l2Th-x3S1WDhjDly79ajL4Kkd0AZMaZmh9ubmf63e3kyMj2",
        );
        accepts(
            "ES512",
            &key,
            "eyJhbGciOiJFUzUxMiJ9.UGF5bG9hZA.AdwMgeerwtHoh-l192l60hp9wAHZFVJbLfD_UxMi70cwnZOYaRI1bKPWROc-mZZqwqT2SI-KGDKB34XO0aw_7XdtAG8GaSwFKdCAPZgoXD2YBJZCPEX3xKpRwcdOO8KpEHwJjyqOgzDO7iKvU8vcnwNrmxYbSW9ERBXukOXolLzeO_Jn",
        );
    }

    /// RFC 8037, A.4.
    #[test]
    fn the_eddsa_example_of_rfc_8037_is_accepted_and_reproduced() {
        let secret = bytes("nWGxne_9WmC6hEr0kuwsxERJxWl7MmkZcDusAxyuf2A");
        let key = Signer::Ed(Ed25519KeyPair::from_seed_unchecked(&secret).expect("32 bytes"));
        let token = "eyJhbGciOiJFZERTQSJ9.RXhhbXBsZSBvZiBFZDI1NTE5IHNpZ25pbmc.hgyY0il_MGCjP0JzlnLWG1PPOt7-09PGcvMg3AIbQR6dWbhijcNR4ki4iylGjg5BhVsPt9g7sVvpAr_MuM0KAg";
        accepts("EdDSA", &public(&key), token);
        let (input, signature) = token.rsplit_once('.').expect("three parts");
        let signed = method("EdDSA")
            .sign(&key, input.as_bytes())
            .expect("it signs");
        assert_eq!(BASE64.encode(signed), signature);
    }

    /// Whether AWS-LC signs with this key. Its signatures must be valid in both schemes.
    fn aws_lc_signs(key: &Signer) -> bool {
        for name in ["RS256", "RS384", "RS512", "PS256", "PS384"] {
            let signature = method(name).sign(key, b"x").expect(name);
            assert!(
                method(name).verify(&public(key), b"x", &signature),
                "{name}"
            );
        }
        matches!(key, Signer::Rsa(key) if matches!(&key.private, PrivateKey::AwsLc(_)))
    }

    #[test]
    fn aws_lc_signs_with_rsa_keys_of_the_usual_length() {
        let files: [&[u8]; 2] = [
            include_bytes!("../tests/keys/rsa.pem"),
            include_bytes!("../tests/keys/rsa.pkcs1.pem"),
        ];
        for file in files {
            let keys = crate::keys::Keys::new(Family::Rsa, file, &[]).expect("a valid key");
            assert!(aws_lc_signs(&keys.signer.expect("a private key")));
        }
    }

    #[test]
    fn an_rsa_key_that_is_too_short_for_aws_lc_signs_too() {
        let key = rsa::PrivateKey::new(&mut getrandom::SysRng, 1024).expect("a new key");
        assert!(!aws_lc_signs(&Signer::Rsa(RsaSigner::new(key))));
    }

    #[test]
    fn a_pss_signature_with_the_longest_salt_is_accepted() {
        let key = rsa::PrivateKey::new(&mut getrandom::SysRng, 1024).expect("a new key");
        let hash = Hash::Sha256;
        let signature = hash.sign_pss(&key, 128 - 32 - 2, &hash.of(b"x"));
        let public = Verifier::Rsa(key.to_public_key());
        assert!(method("PS256").verify(&public, b"x", &signature.expect("it signs")));
    }

    #[test]
    fn a_key_of_another_kind_signs_and_verifies_nothing() {
        let secret = Signer::Hmac(b"secret".to_vec());
        for method in METHODS {
            let fits = method.family == Family::Hmac;
            assert_eq!(method.sign(&secret, b"x").is_ok(), fits, "{}", method.name);
            let signature = method.sign(&secret, b"x").unwrap_or_default();
            assert_eq!(method.verify(&public(&secret), b"x", &signature), fits);
        }
    }
}
