//! Signs and verifies JSON web tokens that contain the user, the auth revision and an expiry time.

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

/// Signs and verifies tokens with one method and one key.
pub struct Jwt {
    method: Method,
    keys: Keys,
    /// Validity of a token, in nanoseconds.
    ttl: i64,
    unknown: Vec<String>,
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
        let now = i128::from(now_unix_seconds);
        if numeric_date(&claims, "exp")?.is_some_and(|until| now >= until)
            || numeric_date(&claims, "nbf")?.is_some_and(|from| now < from)
        {
            return None;
        }
        let username = claims.get("username")?.as_str()?;
        // The number may be fractional or negative. Convert it like etcd, which truncates it.
        let revision = claims.get("revision")?.as_f64()?;
        #[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss)]
        Some((username.to_owned(), revision as u64))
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
