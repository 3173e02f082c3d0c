//! The house rules, and what they share.

/// Defines the two tests of a rule. Each example is a list of files, and a part of the only violation in them.
macro_rules! test_rule {
    ($rule:ident, $([$($path:expr => $text:expr),+ $(,)?] is $violation:expr),+ $(,)?) => {
        mod $rule {
            #[test]
            fn holds() {
                let rule = stringify!($rule).replace('_', " ");
                $crate::repo::report(&rule, &super::$rule(&$crate::repo::texts()));
            }

            #[test]
            fn rejects_bad_examples() {
                $(
                    let found = super::$rule(&[$(($path.to_owned(), $text.to_string())),+]);
                    let expected = $violation;
                    assert!(
                        matches!(found.as_slice(), [only] if only.contains(expected)),
                        "expected {expected:?}, found {found:?}"
                    );
                )+
            }
        }
    };
}

mod callers;
mod calls;
mod documents;
mod imports;
mod layers;
mod lengths;
mod modules;
mod skips;
mod words;

/// The path of a file, relative to the root of the repository, and its text.
type File = (String, String);

/// A line, and its place for messages.
struct Line<'a> {
    path: &'a str,
    number: usize,
    text: &'a str,
}

impl Line<'_> {
    fn violation(&self, what: impl std::fmt::Display) -> String {
        format!("{}:{}: {what}", self.path, self.number)
    }

    /// Returns the line without its comment. A `//` within a string also ends it, which can only hide a violation.
    fn code(&self) -> &str {
        self.text.split("//").next().unwrap_or_default()
    }
}

/// Returns the lines of the files whose paths match. The rules themselves are left out, because they quote what they ban.
fn lines(files: &[File], matches: impl Fn(&str) -> bool) -> impl Iterator<Item = Line<'_>> {
    let files = files.iter();
    files
        .filter(move |(path, _)| matches(path) && !path.starts_with("xtask/tests/rules/"))
        .flat_map(|(path, text)| {
            let numbered = (1..).zip(text.lines());
            numbered.map(|(number, text)| Line { path, number, text })
        })
}

/// Whether the file is Rust that is not generated.
fn is_rust(path: &str) -> bool {
    path.ends_with(".rs") && !path.contains("/src/gen/")
}

/// Whether the file is a source of a crate in one of these folders.
fn is_source_in(path: &str, folders: &[&str]) -> bool {
    is_rust(path) && path.contains("/src/") && folders.iter().any(|it| path.starts_with(it))
}

/// Whether `line` contains `word`, and not only as a part of a longer name.
fn has_word(line: &str, word: &str) -> bool {
    let is_part = |c: char| c.is_ascii_alphanumeric() || c == '_';
    line.match_indices(word).any(|(at, _)| {
        !line[..at].ends_with(is_part) && !line[at + word.len()..].starts_with(is_part)
    })
}

fn parse((path, text): &File) -> syn::File {
    syn::parse_file(text).unwrap_or_else(|why| panic!("{path}: {why}"))
}

/// Returns the name of the type of an `impl` block, without its path and its parameters.
fn type_name(block: &syn::ItemImpl) -> Option<String> {
    match &*block.self_ty {
        syn::Type::Path(type_path) => Some(type_path.path.segments.last()?.ident.to_string()),
        _ => None,
    }
}
