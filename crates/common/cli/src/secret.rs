//! Keeps passwords, tokens and keys out of all output.
//!
//! A program holds a secret as a [`Secret`], which cannot be formatted. It shows a setting only through [`shown`]. A secret that
//! a user has put in the wrong place is recognised by its form: logs and standard error pass through [`hide`].

use std::borrow::Cow;
use std::fmt;
use std::ops::Range;

use secrecy::{ExposeSecret as _, SecretString};

use crate::arguments::Syntax;

/// Printed in place of a secret.
pub const HIDDEN: &str = "***";
/// The beginning of a cluster secret.
const CLUSTER_SECRET: &str = "FERRITE1-";
/// The number of hexadecimal digits that follow it.
const CLUSTER_SECRET_DIGITS: usize = 64;

/// A password or a token. It has no `Display`, and its `Debug` shows nothing.
#[derive(Clone, Default)]
pub struct Secret(SecretString);

impl Secret {
    /// Returns the text, for the request that needs it.
    pub fn expose(&self) -> &str {
        self.0.expose_secret()
    }

    /// Whether there is no secret.
    pub fn is_empty(&self) -> bool {
        self.expose().is_empty()
    }
}

impl<T: Into<String>> From<T> for Secret {
    fn from(text: T) -> Self {
        Secret(SecretString::from(text.into()))
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(HIDDEN)
    }
}

/// For comparing settings. Its duration depends on the texts, so it must not check a caller's password.
impl PartialEq for Secret {
    fn eq(&self, other: &Self) -> bool {
        self.expose() == other.expose()
    }
}

impl Eq for Secret {}

/// Returns the value of a flag without the password or token that this flag takes.
pub fn shown<'a>(flag: &str, value: &'a str) -> Cow<'a, str> {
    let is_secret = ["password", "jwt-token", "auth.token"]
        .iter()
        .any(|it| flag.ends_with(it));
    let is_user = flag.ends_with("user") || flag.ends_with("username");
    match value.split_once(':') {
        _ if is_secret && !value.is_empty() => HIDDEN.into(),
        Some((name, _)) if is_user => format!("{name}:{HIDDEN}").into(),
        _ => value.into(),
    }
}

/// Formats a variable that sets no flag. Its value is unknown, so it is treated as a secret.
pub fn unknown_variable(name: &str, value: &str) -> String {
    format!("{name}={}", if value.is_empty() { "" } else { HIDDEN })
}

/// Returns a command line without its secrets.
pub fn shown_arguments(arguments: impl IntoIterator<Item = String>) -> Vec<String> {
    // The previous argument, if it was a flag without a value.
    let mut bare = String::new();
    let show = |argument: String| {
        let flag = Syntax::GO.split(&argument);
        let mut text = shown(&bare, &argument).into_owned();
        if let Some((name, Some(value))) = flag
            && text == argument
        {
            text.truncate(text.len() - value.len());
            text.push_str(&shown(name, value));
        }
        bare = match flag {
            Some((name, None)) => name.to_owned(),
            _ => String::new(),
        };
        hide(&text).into_owned()
    };
    arguments.into_iter().map(show).collect()
}

/// Returns the argument at an index without its secret; `None` if it has none.
pub fn hidden_argument(arguments: &[impl AsRef<[u8]>], index: usize) -> Option<String> {
    let texts = || (arguments.iter()).map(|it| String::from_utf8_lossy(it.as_ref()).into_owned());
    let (shown, given) = shown_arguments(texts())
        .into_iter()
        .zip(texts())
        .nth(index)?;
    (shown != given).then_some(shown)
}

/// Whether a text contains a cluster secret.
pub fn has_cluster_secret(text: &str) -> bool {
    let digits = |rest: &str| rest.bytes().take_while(u8::is_ascii_hexdigit).count();
    (text.split(CLUSTER_SECRET).skip(1)).any(|rest| digits(rest) >= CLUSTER_SECRET_DIGITS)
}

/// Finds the secret in the text after a marker. It contains no quotation mark, so that JSON stays valid without it.
type Finder = fn(&str) -> Option<Range<usize>>;

/// The secrets that have a recognisable form.
const FORMS: [(&str, Finder); 4] = [
    (CLUSTER_SECRET, word),
    ("AGE-SECRET-KEY-1", word),
    ("PRIVATE KEY-----", pem_content),
    ("://", url_password),
];

fn word(rest: &str) -> Option<Range<usize>> {
    let is_inside = |byte: &u8| byte.is_ascii_alphanumeric() || *byte == b'-';
    Some(0..rest.bytes().take_while(is_inside).count())
}

fn pem_content(rest: &str) -> Option<Range<usize>> {
    let (content, _) = rest.split_once("-----END")?;
    (!content.contains('"')).then_some(0..content.len())
}

fn url_password(rest: &str) -> Option<Range<usize>> {
    let authority = rest.split(['/', '"', ' ', '\n']).next()?;
    Some(authority.find(':')? + 1..authority.rfind('@')?)
}

/// Hides cluster secrets, private keys and the passwords of URLs in any text.
pub fn hide(text: &str) -> Cow<'_, str> {
    let mut text = Cow::Borrowed(text);
    for (marker, find) in FORMS {
        let (mut kept, mut done) = (String::new(), 0);
        for (at, _) in text.match_indices(marker) {
            let start = at + marker.len();
            let found = (start >= done).then(|| find(&text[start..])).flatten();
            if let Some(secret) = found.filter(|it| !it.is_empty()) {
                kept.extend([&text[done..start + secret.start], HIDDEN]);
                done = start + secret.end;
            }
        }
        if done > 0 {
            text = Cow::Owned(kept + &text[done..]);
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_are_recognised_by_their_form() {
        for (text, expected) in [
            (
                "open FERRITE1-ab-cd: no such file",
                "open FERRITE1-***: no such file",
            ),
            (
                "FERRITE1-aFERRITE1-b,FERRITE1-c",
                "FERRITE1-***,FERRITE1-***",
            ),
            (
                "a=http://u:p@ss@h:1,b=http://v:q@i:2",
                "a=http://u:***@h:1,b=http://v:***@i:2",
            ),
            (
                r"-----BEGIN EC PRIVATE KEY-----\nMHc\n-----END EC PRIVATE KEY-----",
                "-----BEGIN EC PRIVATE KEY-----***-----END EC PRIVATE KEY-----",
            ),
        ] {
            assert_eq!(hide(text), expected);
        }
        for text in [
            r#"{"a":"http://h:1","b":"u@h"}"#,
            "http://u@h:1 http://h:1/a@b",
            "a secret begins with FERRITE1-",
        ] {
            assert_eq!(hide(text), text);
        }
    }

    #[test]
    fn a_command_line_is_shown_without_passwords() {
        for (given, expected) in [
            ("--a-password=p --name=n", "--a-password=*** --name=n"),
            ("-a-password -p=q --name n", "-a-password *** --name n"),
            (
                "--user u:p --user=u:p:q --user=u",
                "--user u:*** --user=u:*** --user=u",
            ),
            (
                "--pre-vote --password=p --password=",
                "--pre-vote --password=*** --password=",
            ),
        ] {
            let shown = shown_arguments(given.split(' ').map(str::to_owned));
            assert_eq!(shown.join(" "), expected);
        }
        assert_eq!(format!("{:?}", Secret::from("p")), HIDDEN);
    }
}
