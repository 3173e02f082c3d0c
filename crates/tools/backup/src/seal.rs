//! Compression and encryption of stored files: gzip, and age around it, so that common tools can read a backup.

use std::fmt;
use std::fs::File;
use std::io::{BufReader, Read, Seek, Write};

use flate2::Compression;
use flate2::bufread::MultiGzDecoder;
use flate2::write::GzEncoder;

use crate::error::Error;
use crate::names::Checksum;

/// Size of the buffers for reading and writing, in bytes.
const BUFFER_BYTES: usize = 256 << 10;
/// How post-quantum keys and the keys of plugins begin. No backup is encrypted to them.
#[cfg(feature = "encryption")]
const OTHER_IDENTITIES: [&str; 2] = ["AGE-SECRET-KEY-PQ-1", "AGE-PLUGIN-"];

/// A public key of age.
#[cfg(feature = "encryption")]
#[expect(
    deprecated,
    reason = "users have X25519 keys, and `age-keygen` makes them"
)]
type Recipient = age::x25519::Recipient;

/// The public keys to which files are encrypted. Without a key, files are not encrypted.
#[derive(Clone, Default)]
pub struct Recipients {
    #[cfg(feature = "encryption")]
    keys: Vec<Recipient>,
}

/// The keys that decrypt files.
#[derive(Clone, Default)]
pub struct Identities {
    #[cfg(feature = "encryption")]
    keys: Vec<age::x25519::Identity>,
}

impl fmt::Debug for Recipients {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Recipients(encrypted: {})", self.encrypt())
    }
}

impl fmt::Debug for Identities {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Identities")
    }
}

#[cfg(not(feature = "encryption"))]
fn unsupported() -> Error {
    Error::Key("this program was built without the feature `encryption`".to_owned())
}

impl Recipients {
    /// Parses public keys of age (`age1…`).
    ///
    /// # Errors
    /// A key is invalid.
    pub fn parse(keys: &[String]) -> Result<Self, Error> {
        #[cfg(feature = "encryption")]
        {
            // The message must not contain the text: it may be a secret of any kind.
            let parse = |(key, number): (&String, usize)| {
                key.trim().to_ascii_lowercase().parse().map_err(|reason| {
                    Error::Key(match Identities::occur_in(key) {
                        true => format!(
                            "key {number} of --encrypt-to is a secret key: give its public key, which `age-keygen -y key.txt` prints"
                        ),
                        // The last `1` ends the type of a key.
                        false if key.trim().starts_with("age1") && key.matches('1').count() > 1 => format!(
                            "key {number} of --encrypt-to is not a public key of age of the type X25519; post-quantum keys and plugins are not supported"
                        ),
                        false => format!(
                            "key {number} of --encrypt-to is not a public key of age, which age-keygen prints as age1…: {reason}"
                        ),
                    })
                })
            };
            Ok(Self {
                keys: keys.iter().zip(1..).map(parse).collect::<Result<_, _>>()?,
            })
        }
        #[cfg(not(feature = "encryption"))]
        match keys {
            [] => Ok(Self {}),
            _ => Err(unsupported()),
        }
    }

    /// A text that differs for different sets of keys. It is empty without keys.
    #[must_use]
    pub fn fingerprint(&self) -> String {
        #[cfg(feature = "encryption")]
        if self.encrypt() {
            use aws_lc_rs::digest::{SHA256, digest};
            let keys = self.keys.iter().map(ToString::to_string);
            let keys: std::collections::BTreeSet<String> = keys.collect();
            let hash = digest(&SHA256, String::from_iter(keys).as_bytes());
            return hash.as_ref()[..8]
                .iter()
                .map(|byte| format!("{byte:02x}"))
                .collect();
        }
        String::new()
    }

    /// Whether files are encrypted.
    #[must_use]
    pub fn encrypt(&self) -> bool {
        #[cfg(feature = "encryption")]
        return !self.keys.is_empty();
        #[cfg(not(feature = "encryption"))]
        false
    }
}

impl Identities {
    /// Whether a text contains a secret key of age, and must therefore not be printed.
    #[must_use]
    pub fn occur_in(text: &str) -> bool {
        text.to_ascii_uppercase().contains("AGE-SECRET-KEY-")
    }

    /// Parses the content of an identity file of age: one `AGE-SECRET-KEY-1…` a line, and comments. Keys of other types
    /// are skipped.
    ///
    /// # Errors
    /// The text contains no key, or a line that is neither a key nor a comment.
    pub fn parse(text: &str) -> Result<Self, Error> {
        #[cfg(feature = "encryption")]
        {
            let lines = text.lines().map(str::trim);
            let mut keys = Vec::new();
            for (number, line) in lines.enumerate() {
                let upper = line.to_ascii_uppercase();
                let is_other = OTHER_IDENTITIES
                    .iter()
                    .any(|start| upper.starts_with(start));
                if line.is_empty() || line.starts_with('#') || is_other {
                    continue;
                }
                // The message must not contain the line: it may be a damaged secret.
                keys.push(upper.parse().map_err(|reason| {
                    Error::Key(format!(
                        "line {} of the identity file is no secret key of age: {reason}",
                        number + 1
                    ))
                })?);
            }
            if keys.is_empty() {
                return Err(Error::Key(
                    "the identity file contains no line AGE-SECRET-KEY-1…; post-quantum keys and plugins are not supported".to_owned(),
                ));
            }
            Ok(Self { keys })
        }
        #[cfg(not(feature = "encryption"))]
        {
            let _ = text;
            Err(unsupported())
        }
    }
}

/// Computes the length and the checksum of the bytes that are written through it.
struct Summing<W> {
    inner: W,
    sum: Checksum,
}

impl<W: Write> Write for Summing<W> {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        let written = self.inner.write(bytes)?;
        self.sum.crc = crc32c::crc32c_append(self.sum.crc, &bytes[..written]);
        self.sum.bytes += written as u64;
        Ok(written)
    }

    fn flush(&mut self) -> std::io::Result<()> {
        self.inner.flush()
    }
}

/// Compresses bytes into one member of a gzip file. Concatenated members are a valid gzip file.
pub fn compress(bytes: &[u8]) -> std::io::Result<Vec<u8>> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(bytes)?;
    encoder.finish()
}

/// Encrypts compressed content if there are recipients. Returns the bytes to store and their checksum.
pub fn encrypt(compressed: &[u8], to: &Recipients) -> std::io::Result<(Vec<u8>, Checksum)> {
    let mut stored = Vec::new();
    let sum = encrypting(&mut stored, to, |out| out.write_all(compressed))?;
    Ok((stored, sum))
}

/// Compresses `source` and encrypts it if there are recipients. Writes the result to `target`.
pub fn seal(
    source: &mut dyn Read,
    target: &mut dyn Write,
    to: &Recipients,
) -> std::io::Result<Checksum> {
    encrypting(target, to, |out| {
        let mut encoder = GzEncoder::new(out, Compression::fast());
        let mut buffer = vec![0; BUFFER_BYTES];
        loop {
            match source.read(&mut buffer)? {
                0 => break,
                read => encoder.write_all(&buffer[..read])?,
            }
        }
        encoder.finish().map(drop)
    })
}

fn encrypting(
    target: &mut dyn Write,
    to: &Recipients,
    write: impl FnOnce(&mut dyn Write) -> std::io::Result<()>,
) -> std::io::Result<Checksum> {
    let mut target = Summing {
        inner: target,
        sum: Checksum::default(),
    };
    #[cfg(feature = "encryption")]
    if to.encrypt() {
        let keys = to.keys.iter().map(|key| key as &dyn age::Recipient);
        let encryptor = age::Encryptor::with_recipients(keys).map_err(std::io::Error::other)?;
        let mut out = encryptor.wrap_output(&mut target)?;
        write(&mut out)?;
        out.finish()?;
        return Ok(target.sum);
    }
    #[cfg(not(feature = "encryption"))]
    let _ = to;
    write(&mut target)?;
    target.flush()?;
    Ok(target.sum)
}

/// Checks a stored file against the checksum in its name.
pub fn check(file: &mut File, name: &str, expected: Checksum) -> Result<(), Error> {
    let mut found = Checksum::default();
    let mut buffer = vec![0; BUFFER_BYTES];
    loop {
        match file.read(&mut buffer).map_err(Error::store("read", name))? {
            0 => break,
            read => {
                found.crc = crc32c::crc32c_append(found.crc, &buffer[..read]);
                found.bytes += read as u64;
            }
        }
    }
    if found.bytes != expected.bytes {
        return Err(Error::damaged(
            name,
            format!("it has {} bytes instead of {}", found.bytes, expected.bytes),
        ));
    }
    if found.crc != expected.crc {
        return Err(Error::damaged(name, "its content was changed"));
    }
    file.rewind().map_err(Error::store("read", name))
}

/// Returns the content of a stored file, decrypted and decompressed.
pub fn open(
    file: File,
    name: &str,
    encrypted: bool,
    keys: &Identities,
) -> Result<Box<dyn Read>, Error> {
    let file = BufReader::with_capacity(BUFFER_BYTES, file);
    if !encrypted {
        return Ok(Box::new(MultiGzDecoder::new(file)));
    }
    #[cfg(feature = "encryption")]
    {
        if keys.keys.is_empty() {
            return Err(Error::Key(format!(
                "{name} is encrypted: name the file with the secret key with --identity"
            )));
        }
        let failed = |error| match error {
            age::DecryptError::NoMatchingKeys => {
                Error::Key(format!("no key in the file of --identity decrypts {name}"))
            }
            age::DecryptError::Io(error) => Error::decoding(name, error),
            error => Error::damaged(name, error.to_string()),
        };
        let decryptor = age::Decryptor::new_buffered(file).map_err(failed)?;
        let identities = keys.keys.iter().map(|key| key as &dyn age::Identity);
        let plain = decryptor.decrypt(identities).map_err(failed)?;
        let plain = BufReader::with_capacity(BUFFER_BYTES, plain);
        Ok(Box::new(MultiGzDecoder::new(plain)))
    }
    #[cfg(not(feature = "encryption"))]
    {
        let _ = (name, keys);
        Err(unsupported())
    }
}

#[cfg(all(test, feature = "encryption"))]
mod tests {
    use super::*;

    const SECRET: &str =
        "AGE-SECRET-KEY-1GFPYYSJZGFPYYSJZGFPYYSJZGFPYYSJZGFPYYSJZGFPYYSJZGFPQ4EGAEX";

    #[test]
    fn keys_are_read_in_upper_and_in_lower_case() {
        let public_key = |secret: &str| {
            let identities = Identities::parse(secret).expect("a secret key");
            identities.keys[0].to_public().to_string()
        };
        let public = public_key(SECRET);
        assert_eq!(public_key(&SECRET.to_lowercase()), public);
        let fingerprint = |key| {
            Recipients::parse(&[key])
                .expect("a public key")
                .fingerprint()
        };
        assert_eq!(fingerprint(public.to_uppercase()), fingerprint(public));
    }
}
