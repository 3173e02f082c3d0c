//! Divides a command line into flags, their values and operands, for every program. The programs differ only in their
//! [`Syntax`]. They look up the flags in their own tables, and check the values.

/// The differences between the flag parsers of etcd's programs.
#[derive(Debug)]
pub struct Syntax {
    /// The dashes that may precede the name of a flag, longest first. Messages use the last form.
    dashes: &'static [&'static str],
    /// The names that ask for help, unless a flag has one of them.
    help: &'static [&'static str],
}

impl Syntax {
    /// Go's package `flag`, which `etcd` uses: `-name` and `--name` are the same.
    pub const GO: Syntax = Syntax {
        dashes: &["--", "-"],
        help: &["h", "help"],
    };
    /// The package `pflag`, which the tools and proxies use: one dash precedes one-letter flags.
    pub const PFLAG: Syntax = Syntax {
        dashes: &["--"],
        help: &["help"],
    };

    /// Returns the name in an argument that names a flag, and the value if it follows after `=`.
    pub fn split<'a>(&self, argument: &'a str) -> Option<(&'a str, Option<&'a str>)> {
        let body = self.dashes.iter().find_map(|d| argument.strip_prefix(d));
        let body = body.filter(|_| argument != "-")?;
        Some(match body.split_once('=') {
            Some((name, value)) => (name, Some(value)),
            None => (body, None),
        })
    }

    /// Whether a name that is no flag asks for help.
    pub fn is_help(&self, name: &str) -> bool {
        self.help.contains(&name)
    }
}

/// One argument of a command line.
#[derive(Debug, PartialEq, Eq)]
pub enum Argument<'a, A> {
    /// The name of a flag, and the value if it follows after `=`.
    Flag(String, Option<String>),
    /// The text after a single dash, if the syntax has one-letter flags.
    Letters(String),
    /// An argument that is no flag, or any argument after `--`.
    Operand(&'a A),
}

/// The remaining arguments of a command line. An error is etcd's message for a malformed flag.
#[derive(Debug)]
pub struct Arguments<'a, A> {
    syntax: &'static Syntax,
    rest: std::slice::Iter<'a, A>,
    only_operands: bool,
}

impl<'a, A: AsRef<[u8]>> Arguments<'a, A> {
    /// Starts at the first argument, which is not the name of the program.
    pub fn new(syntax: &'static Syntax, arguments: &'a [A]) -> Self {
        Arguments {
            syntax,
            rest: arguments.iter(),
            only_operands: false,
        }
    }

    /// Takes the next argument as a value, whatever it looks like.
    pub fn next_value(&mut self) -> Option<String> {
        Some(String::from_utf8_lossy(self.rest.next()?.as_ref()).into_owned())
    }

    /// Returns the value of the flag that was just read. A switch takes a value only after `=`.
    ///
    /// # Errors
    /// etcd's message if the value is missing.
    pub fn value(
        &mut self,
        name: &str,
        attached: Option<String>,
        is_switch: bool,
    ) -> Result<String, String> {
        let dashes = self.syntax.dashes.last().copied().unwrap_or_default();
        attached
            .or_else(|| is_switch.then(|| "true".to_owned()))
            .or_else(|| self.next_value())
            .ok_or_else(|| format!("flag needs an argument: {dashes}{name}"))
    }
}

impl<'a, A: AsRef<[u8]>> Iterator for Arguments<'a, A> {
    type Item = Result<Argument<'a, A>, String>;

    fn next(&mut self) -> Option<Self::Item> {
        let argument = self.rest.next()?;
        let text = String::from_utf8_lossy(argument.as_ref());
        if self.only_operands || text == "-" || !text.starts_with('-') {
            return Some(Ok(Argument::Operand(argument)));
        }
        if text == "--" {
            self.only_operands = true;
            return self.next();
        }
        Some(match self.syntax.split(&text) {
            Some((name, _)) if name.is_empty() || name.starts_with('-') => {
                Err(format!("bad flag syntax: {text}"))
            }
            Some((name, value)) => Ok(Argument::Flag(name.into(), value.map(String::from))),
            None => Ok(Argument::Letters(text[1..].to_owned())),
        })
    }
}

/// etcd's message for a flag that is also set by its environment variable.
pub const SHADOWED: &str = "conflicting environment variable is shadowed by corresponding command-line flag (either unset environment variable or disable flag))";

/// Returns the name of the environment variable that sets a flag.
pub fn variable(prefix: &str, flag: &str) -> String {
    format!("{prefix}{}", flag.to_uppercase().replace('-', "_"))
}

#[cfg(test)]
mod tests {
    use super::Argument::{Flag, Letters, Operand};
    use super::*;

    #[test]
    fn the_syntaxes_differ_only_in_a_single_dash() {
        let words = ["--a=b=c", "-d=", "-", "---e", "--=f", "--", "--", "--g"];
        for (syntax, single) in [
            (&Syntax::GO, Flag("d".into(), Some(String::new()))),
            (&Syntax::PFLAG, Letters("d=".into())),
        ] {
            let expected = [
                Ok(Flag("a".into(), Some("b=c".into()))),
                Ok(single),
                Ok(Operand(&"-")),
                Err("bad flag syntax: ---e".to_owned()),
                Err("bad flag syntax: --=f".to_owned()),
                Ok(Operand(&"--")),
                Ok(Operand(&"--g")),
            ];
            assert_eq!(Arguments::new(syntax, &words).collect::<Vec<_>>(), expected);
        }
    }
}
