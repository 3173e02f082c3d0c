//! Signs and verifies JSON web tokens that contain the user, the auth revision and an expiry time.

use std::collections::HashMap;
use std::sync::{PoisonError, RwLock};

use aws_lc_rs::digest::{SHA256, digest};
use base64::Engine as _;
use base64::alphabet::URL_SAFE;
use base64::engine::general_purpose::{GeneralPurpose, NO_PAD, URL_SAFE_NO_PAD};
use serde_json::{Map, Value};

use crate::error::Error;
use crate::keys::Keys;
use crate::method::Method;
use crate::options::Options;

/// Like Go, ignore the unused bits after the last whole byte.
const LENIENT: GeneralPurpose =
    GeneralPurpose::new(&URL_SAFE, NO_PAD.with_decode_allow_trailing_bits(true));

const NANOSECONDS: i128 = 1_000_000_000;

/// Most tokens whose claims are kept. This limits their memory to a few megabytes. A full cache is emptied.
const VERIFIED_MAX: usize = 14_000;

/// What a token with a valid signature says.
struct Claims {
    username: String,
    revision: u64,
    /// The token is valid from this time on, in seconds.
    from: Option<i128>,
    /// The token is valid before this time, in seconds.
    until: Option<i128>,
}

impl Claims {
    /// Returns the user and the auth revision if the token is valid at this time.
    fn at(&self, unix_seconds: u64) -> Option<(String, u64)> {
        let now = i128::from(unix_seconds);
        let is_valid =
            self.from.is_none_or(|from| from <= now) && self.until.is_none_or(|until| now < until);
        is_valid.then(|| (self.username.clone(), self.revision))
    }
}

/// Signs and verifies tokens with one method and one key.
pub struct Jwt {
    method: Method,
    keys: Keys,
    /// Validity of a token, in nanoseconds.
    ttl: i64,
    unknown: Vec<String>,
    /// The tokens with a valid signature, by their SHA-256. A client sends the same token with each call.
    verified: RwLock<HashMap<Vec<u8>, Claims>>,
}

impl std::fmt::Debug for Jwt {
    /// Omits the keys.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Jwt")
            .field("method", &self.method.name)
            .field("ttl", &self.ttl)
            .field("verify_only", &self.keys.signer.is_none())
            .finish_non_exhaustive()
    }
}

impl Jwt {
    /// Parses the options of `--auth-token` after `jwt,`, for example
    /// `pub-key=pub.pem,priv-key=priv.pem,sign-method=RS256,ttl=10m`. The key files are read only here.
    ///
    /// With only a public key, tokens are verified but not signed. For the `HS…` methods, the whole file in
    /// `priv-key` is the shared secret.
    ///
    /// # Errors
    /// [`Error`] with etcd's message. [`Error::reason`] has additional information for the log.
    pub fn from_options(options: &str) -> Result<Self, Error> {
        let options = Options::parse(options)?;
        let keys = Keys::new(options.method.family, &options.private, &options.public)?;
        Ok(Jwt {
            method: options.method,
            keys,
            ttl: options.ttl,
            unknown: options.unknown,
            verified: RwLock::default(),
        })
    }

    /// Unknown options, which are ignored. The caller should log the warning `unknown JWT options`.
    #[must_use]
    pub fn unknown_options(&self) -> &[String] {
        &self.unknown
    }

    /// Signs a token for a user at an auth revision. It is valid from now on for the configured time.
    ///
    /// # Errors
    /// [`Error::VerifyOnly`], or [`Error::Sign`] if the key does not match the method.
    pub fn sign(
        &self,
        username: &str,
        revision: u64,
        now_unix_seconds: u64,
    ) -> Result<String, Error> {
        let Some(key) = &self.keys.signer else {
            return Err(Error::VerifyOnly);
        };
        let now = i128::from(now_unix_seconds) * NANOSECONDS;
        let until = (now + i128::from(self.ttl)).div_euclid(NANOSECONDS);
        let header = format!(r#"{{"alg":"{}","typ":"JWT"}}"#, self.method.name);
        let claims = format!(
            r#"{{"exp":{until},"revision":{revision},"username":{}}}"#,
            ferrite_go_text::json_string(username)
        );
        let mut token = format!(
            "{}.{}",
            URL_SAFE_NO_PAD.encode(header),
            URL_SAFE_NO_PAD.encode(claims)
        );
        let signature = self.method.sign(key, token.as_bytes())?;
        token.push('.');
        URL_SAFE_NO_PAD.encode_string(signature, &mut token);
        Ok(token)
    }

    /// Returns the user and the auth revision if the token is valid now and signed with this method and key.
    #[must_use]
    pub fn verify(&self, token: &str, now_unix_seconds: u64) -> Option<(String, u64)> {
        let hash = digest(&SHA256, token.as_bytes());
        let verified = self.verified.read().unwrap_or_else(PoisonError::into_inner);
        if let Some(claims) = verified.get(hash.as_ref()) {
            return claims.at(now_unix_seconds);
        }
        drop(verified);
        let claims = self.signed_claims(token)?;
        let user = claims.at(now_unix_seconds);
        let mut verified = self
            .verified
            .write()
            .unwrap_or_else(PoisonError::into_inner);
        if verified.len() >= VERIFIED_MAX {
            verified.clear();
        }
        verified.insert(hash.as_ref().to_vec(), claims);
        user
    }

    /// Returns the claims if the token is signed with this method and key.
    fn signed_claims(&self, token: &str) -> Option<Claims> {
        let (input, signature) = token.rsplit_once('.')?;
        let (header, claims) = input.split_once('.')?;
        if claims.contains('.') {
            return None;
        }
        let header = object(header)?;
        // Only accept the configured method. A token must never choose how it is verified.
        if header.get("alg").and_then(Value::as_str) != Some(self.method.name) {
            return None;
        }
        let signature = LENIENT.decode(signature).ok()?;
        if !self
            .method
            .verify(&self.keys.verifier, input.as_bytes(), &signature)
        {
            return None;
        }
        let claims = object(claims)?;
        let username = claims.get("username")?.as_str()?;
        // The number may be fractional or negative. Convert it like etcd, which truncates it.
        let revision = claims.get("revision")?.as_f64()?;
        #[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss)]
        Some(Claims {
            username: username.to_owned(),
            revision: revision as u64,
            from: numeric_date(&claims, "nbf")?,
            until: numeric_date(&claims, "exp")?,
        })
    }
}

/// Decodes a part of a token as a JSON object.
fn object(part: &str) -> Option<Map<String, Value>> {
    let bytes = LENIENT.decode(part).ok()?;
    match serde_json::from_slice(&bytes) {
        Ok(Value::Object(object)) => Some(object),
        _ => None,
    }
}

/// Returns a time claim in seconds: `Some(None)` if it is missing or zero, `None` if it is not a number.
fn numeric_date(claims: &Map<String, Value>, name: &str) -> Option<Option<i128>> {
    let Some(value) = claims.get(name) else {
        return Some(None);
    };
    let seconds = value.as_f64()?;
    #[allow(clippy::cast_possible_truncation)]
    let whole = seconds.floor() as i128;
    Some((seconds != 0.0).then_some(whole))
}
