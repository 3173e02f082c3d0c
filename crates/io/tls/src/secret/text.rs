//! The text form of a cluster secret. See `docs/reference/formats/cluster-secret.md`.

use aws_lc_rs::digest::{SHA256, digest};
use ferrite_go_text::{NotText, decode_text};

/// The beginning of every secret, in any version.
const PREFIX: &str = "FERRITE";
/// The beginning of a secret in the only version.
const VERSION_1: &str = "FERRITE1";
/// The most secrets in a file: the one that signs, and one more during a rotation.
const SECRETS_MAX: usize = 2;

/// The random bytes of a secret.
pub(super) type Bytes = [u8; 32];

/// Why a file is no list of secrets. No message repeats a part of the file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(super) enum Malformed {
    #[error(transparent)]
    NotText(#[from] NotText),
    #[error("the file has no cluster secret; make one with \"etcdctl cluster secret\"")]
    Empty,
    #[error(
        "line {0} is no cluster secret. A password cannot serve as one, because anybody who reaches a member could test guesses; make a secret with \"etcdctl cluster secret\""
    )]
    Password(usize),
    #[error("line {0} has a comment; the file of the cluster secret may hold only secrets")]
    Comment(usize),
    #[error("the cluster secret in line {0} has a version that this program does not know")]
    Version(usize),
    #[error("the cluster secret in line {0} is cut short or mistyped: its checksum does not match")]
    Checksum(usize),
    #[error(
        "the file has more than two cluster secrets; finish one rotation before you begin the next"
    )]
    TooMany,
}

pub(super) fn encode(bytes: &Bytes) -> String {
    let checksum = hex::encode(&digest(&SHA256, bytes).as_ref()[..4]);
    format!("{VERSION_1}-{}-{checksum}", hex::encode(bytes))
}

/// Whether a text looks like a secret, and so must not appear in a message.
pub(super) fn is_secret(text: &str) -> bool {
    decode(text.trim().trim_matches(['"', '\'']), 1).is_ok()
}

fn decode(word: &str, line: usize) -> Result<Bytes, Malformed> {
    let (version, rest) = word.split_once('-').unwrap_or_default();
    let version = version.to_ascii_uppercase();
    let number = version.strip_prefix(PREFIX);
    if number.is_none_or(|it| it.parse::<u32>().is_err()) {
        return Err(Malformed::Password(line));
    } else if version != VERSION_1 {
        return Err(Malformed::Version(line));
    }
    let mut bytes = Bytes::default();
    let (digits, _checksum) = rest.split_once('-').unwrap_or_default();
    let is_whole = hex::decode_to_slice(digits, &mut bytes).is_ok()
        && encode(&bytes).eq_ignore_ascii_case(word);
    is_whole.then_some(bytes).ok_or(Malformed::Checksum(line))
}

/// Returns the different secrets of a file in their order.
///
/// `cat` joins two lines if a file lacks its last newline. So a secret may follow another directly, and there are no comments, which
/// would hide it.
pub(super) fn parse(file: &[u8]) -> Result<Vec<Bytes>, Malformed> {
    let is_separator = |c: char| c.is_whitespace() || "\"'\u{201c}\u{201d}\u{feff}".contains(c);
    let text = decode_text(file)?.to_ascii_uppercase();
    let mut secrets = Vec::new();
    for (index, line) in text
        .replace(PREFIX, &format!(" {PREFIX}"))
        .lines()
        .enumerate()
    {
        for word in line.split(is_separator).filter(|it| !it.is_empty()) {
            if word.starts_with('#') {
                return Err(Malformed::Comment(index + 1));
            }
            let bytes = decode(word, index + 1)?;
            if !secrets.contains(&bytes) {
                secrets.push(bytes);
            }
            if secrets.len() > SECRETS_MAX {
                return Err(Malformed::TooMany);
            }
        }
    }
    match secrets.is_empty() {
        true => Err(Malformed::Empty),
        false => Ok(secrets),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ONE: Bytes = [0xa1; 32];
    const TWO: Bytes = [0xb2; 32];

    #[test]
    fn a_file_is_read_as_people_save_it() {
        let (one, two) = (encode(&ONE), encode(&TWO));
        let utf16 = format!("\u{feff}{one}\r\n{two}\r\n");
        let mut files = vec![Vec::from_iter(
            utf16.encode_utf16().flat_map(u16::to_le_bytes),
        )];
        files.extend(
            [
                format!("{one}\n{two}"),
                format!("\u{feff}{one}\r\n\u{feff}{two}\r\n\r\n"),
                format!("{one}\r{two}\r"),
                format!("{one}{two}"),
                format!("  \"{one}\"\n\t'{two}'\u{a0}\n{one}"),
                format!("{} {}", one.to_lowercase(), two.to_uppercase()),
            ]
            .map(String::into_bytes),
        );
        for file in files {
            assert_eq!(parse(&file), Ok(vec![ONE, TWO]));
        }
    }

    #[test]
    fn each_fault_of_a_file_is_named() {
        let one = encode(&ONE);
        let three = [ONE, TWO, [3; 32]].map(|it| encode(&it)).join("\n");
        for (file, fault) in [
            (" \n", Malformed::Empty),
            (&format!("{one} # production{one}"), Malformed::Comment(1)),
            ("correct-horse battery", Malformed::Password(1)),
            ("ferrite-is-my-password", Malformed::Password(1)),
            (&hex::encode(ONE), Malformed::Password(1)),
            (&one.replace("FERRITE1", "FERRITE2"), Malformed::Version(1)),
            (&one[..one.len() - 1], Malformed::Checksum(1)),
            (
                &format!("\n{}", one.replacen("a1", "a2", 1)),
                Malformed::Checksum(2),
            ),
            (&three, Malformed::TooMany),
        ] {
            assert_eq!(parse(file.as_bytes()), Err(fault), "{file}");
        }
    }
}
