//! Password hashes (bcrypt) in etcd's format.
//!
//! Hashing is slow on purpose, so never call it on a thread that serves clients.

use base64::Engine as _;
use base64::alphabet::BCRYPT;
use base64::engine::general_purpose::{GeneralPurpose, NO_PAD};
use base64::engine::{DecodePaddingMode, GeneralPurposeConfig};

/// Minimum cost of a hash.
pub const COST_MIN: u32 = 4;
/// Maximum cost of a hash.
pub const COST_MAX: u32 = 31;
/// Default cost of a hash.
pub const COST_DEFAULT: u32 = 10;
/// Maximum length of a password, in bytes.
pub const LENGTH_MAX: usize = 72;

/// Length of a salt, in bytes.
pub const SALT_LEN: usize = 16;
/// Length of an encoded salt, in characters.
const SALT_TEXT_LEN: usize = 22;
/// Number of hash bytes that are stored (of 24).
const HASH_BYTES: usize = 23;
/// Length of the encoded hash, in characters.
const HASH_TEXT_LEN: usize = 31;

const BCRYPT_BASE64: GeneralPurpose =
    GeneralPurpose::new(&BCRYPT, NO_PAD.with_decode_allow_trailing_bits(true));
const STANDARD: GeneralPurpose = GeneralPurpose::new(
    &base64::alphabet::STANDARD,
    GeneralPurposeConfig::new()
        .with_decode_allow_trailing_bits(true)
        .with_decode_padding_mode(DecodePaddingMode::RequireCanonical),
);

/// The password is too long to be hashed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("bcrypt: password length exceeds 72 bytes")]
pub struct TooLong;

/// Computes the raw hash. Like every bcrypt implementation, ignores bytes beyond the limit.
fn raw(password: &[u8], cost: u32, salt: [u8; SALT_LEN]) -> [u8; 24] {
    let mut key = Vec::with_capacity(LENGTH_MAX + 1);
    key.extend_from_slice(&password[..password.len().min(LENGTH_MAX)]);
    key.push(0);
    key.truncate(LENGTH_MAX);
    bcrypt::bcrypt(cost, salt, &key)
}

/// Hashes a password. An invalid cost is replaced by the default.
///
/// # Errors
/// The password is longer than [`LENGTH_MAX`] bytes.
pub fn hash(password: &[u8], cost: u32, salt: [u8; SALT_LEN]) -> Result<String, TooLong> {
    if password.len() > LENGTH_MAX {
        return Err(TooLong);
    }
    let cost = if (COST_MIN..=COST_MAX).contains(&cost) {
        cost
    } else {
        COST_DEFAULT
    };
    let hashed = raw(password, cost, salt);
    Ok(format!(
        "$2a${cost:02}${}{}",
        BCRYPT_BASE64.encode(salt),
        BCRYPT_BASE64.encode(&hashed[..HASH_BYTES])
    ))
}

/// Whether a password matches a hash. An invalid hash matches no password.
pub fn matches(hashed: &[u8], password: &[u8]) -> bool {
    let Some((cost, salt, kept)) = parse(hashed) else {
        return false;
    };
    let computed = BCRYPT_BASE64.encode(&raw(password, cost, salt)[..HASH_BYTES]);
    // Compare all characters, so that the duration does not reveal the first difference.
    computed
        .bytes()
        .zip(kept)
        .fold(0, |different, (a, b)| different | (a ^ b))
        == 0
}

/// Parses a hash into cost, salt and result. The format is `$2`, an optional letter, `$`, two digits, `$`, salt and
/// result.
fn parse(hashed: &[u8]) -> Option<(u32, [u8; SALT_LEN], &[u8])> {
    let rest = hashed.strip_prefix(b"$2")?;
    let rest = match rest {
        [b'$', rest @ ..] | [_, b'$', rest @ ..] => rest,
        _ => return None,
    };
    let ([tens @ b'0'..=b'9', ones @ b'0'..=b'9', b'$'], rest) = rest.split_first_chunk::<3>()?
    else {
        return None;
    };
    let cost = u32::from(tens - b'0') * 10 + u32::from(ones - b'0');
    if !(COST_MIN..=COST_MAX).contains(&cost) {
        return None;
    }
    let (salt, kept) = rest.split_at_checked(SALT_TEXT_LEN)?;
    let salt = BCRYPT_BASE64.decode(salt).ok()?.try_into().ok()?;
    (kept.len() == HASH_TEXT_LEN).then_some((cost, salt, kept))
}

/// Encodes a hash in base64 for a request.
pub fn to_request(hash: &str) -> String {
    STANDARD.encode(hash)
}

/// Decodes the hash in a request. Like Go, ignores line breaks.
pub(crate) fn from_request(text: &str) -> Option<Vec<u8>> {
    let plain: Vec<u8> = text
        .bytes()
        .filter(|b| !matches!(b, b'\r' | b'\n'))
        .collect();
    STANDARD.decode(plain).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bcrypt_hashes_are_interchangeable_with_gos() {
        // Test vectors from Go's package and OpenBSD's function.
        for (hashed, password) in [
            (
                "$2a$10$XajjQvNhvvRt5GSeFk1xFeyqRrsxkhBkUiQeg0dt.wU1qD4aFDcga",
                "allmine",
            ),
            (
                "$2y$05$CCCCCCCCCCCCCCCCCCCCC.E5YPO9kmyuRGyh0XouQYb4YMJKvyOeW",
                "U*U",
            ),
        ] {
            assert!(matches(hashed.as_bytes(), password.as_bytes()), "{hashed}");
            assert!(!matches(hashed.as_bytes(), b"other"), "{hashed}");
        }
        let salted = hash(b"secret", 4, *b"0123456789abcdef").expect("short enough");
        assert_eq!((salted.len(), &salted[..7]), (60, "$2a$04$"));
        assert!(matches(salted.as_bytes(), b"secret"));
        assert!(!matches(salted.as_bytes(), b"secret\0"));
        assert!(!matches(salted.as_bytes(), b""));
    }

    #[test]
    fn passwords_are_limited_to_72_bytes() {
        let longest = [b'x'; LENGTH_MAX];
        let hashed = hash(&longest, 4, [7; SALT_LEN]).expect("at the limit");
        assert!(matches(hashed.as_bytes(), &longest));
        // As in Go, a longer password cannot be hashed, but only its beginning is compared.
        assert!(matches(hashed.as_bytes(), &[b'x'; LENGTH_MAX + 1]));
        assert!(!matches(hashed.as_bytes(), &longest[1..]));
        assert_eq!(
            hash(&[b'x'; LENGTH_MAX + 1], 4, [7; SALT_LEN]).map_err(|error| error.to_string()),
            Err("bcrypt: password length exceeds 72 bytes".to_owned())
        );
    }

    #[test]
    fn a_malformed_hash_matches_no_password() {
        let good = hash(b"p", 4, [1; SALT_LEN]).expect("short enough");
        for bad in [
            "",
            "p",
            "$2a$",
            "$2a$04$",
            &good[..59],
            &good.replace("$04$", "$03$"),
            &good.replace("$04$", "$99$"),
            &good.replace("$04$", "$4x$"),
            &good.replace("$2a$", "$3a$"),
            &good.replace("$2a$", "2a$$"),
        ] {
            assert!(!matches(bad.as_bytes(), b"p"), "{bad}");
        }
    }

    #[test]
    fn hashed_passwords_in_requests_are_base64() {
        assert_eq!(to_request("$2a$04$"), "JDJhJDA0JA==");
        assert_eq!(
            from_request("JDJh\r\nJDA0JA==\n").as_deref(),
            Some(&b"$2a$04$"[..])
        );
        assert_eq!(from_request("").as_deref(), Some(&b""[..]));
        assert_eq!(from_request("JDJhJDA0JA"), None);
        assert_eq!(from_request("no base64!"), None);
    }
}
