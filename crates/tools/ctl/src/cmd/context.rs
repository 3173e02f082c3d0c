//! `context …`: manages named connections.

use ferrite_cli::program::Invocation;
use ferrite_cli::secret::{has_cluster_secret, hide, shown};

use super::{Words, text};
use crate::console;
use crate::contexts::{self, Contexts, Settings};
use crate::exit::Failure;

fn name(words: &Words, command: &str) -> Result<String, Failure> {
    match words {
        [name] if !name.is_empty() => Ok(text(name)),
        _ => Err(Failure::args(format!(
            "context {command} needs the name of a context"
        ))),
    }
}

/// `context add <name>`: stores the global flags of the command line.
pub async fn add(call: &Invocation) -> Result<(), Failure> {
    let name = name(&call.words, "add")?;
    let settings = contexts::given(&call.values)?;
    if settings.is_empty() {
        return Err(Failure::args(
            "context add needs the flags to store, such as --endpoints",
        ));
    }
    if let Some((flag, _)) = settings.iter().find(|(_, value)| has_cluster_secret(value)) {
        return Err(Failure::args(format!(
            "--{flag} contains a cluster secret: put the secret into a file, and name that with --cluster-secret-file"
        )));
    }
    let secret = secret(&settings);
    let mut all = Contexts::load()?;
    let replaced = all.contexts.insert(name.clone(), settings).is_some();
    let path = all.save()?;
    if let Some(secret) = secret {
        console::err(&format!(
            "Warning: the {secret} is stored in clear text in {}",
            path.display()
        ));
    }
    let done = if replaced { "replaced" } else { "added" };
    console::line(&format!("Context {name} {done}"));
    Ok(())
}

/// Returns which kind of secret the settings contain, for a warning.
fn secret(settings: &Settings) -> Option<&'static str> {
    let has = |flag: &str| settings.get(flag).is_some_and(|text| !text.is_empty());
    if has("auth-jwt-token") {
        return Some("token");
    }
    let user = settings.get("user").is_some_and(|user| user.contains(':'));
    (has("password") || user).then_some("password")
}

/// `context use [name]`: selects the context of commands without `--context`, or none.
pub async fn select(call: &Invocation) -> Result<(), Failure> {
    let mut all = Contexts::load()?;
    let message = match call.words[..] {
        [] => {
            all.current = None;
            "No context is used".to_owned()
        }
        _ => {
            let name = name(&call.words, "use")?;
            all.get(&name)?;
            all.current = Some(name.clone());
            format!("Context {name} is used")
        }
    };
    all.save()?;
    console::line(&message);
    Ok(())
}

/// `context remove <name>`.
pub async fn remove(call: &Invocation) -> Result<(), Failure> {
    let name = name(&call.words, "remove")?;
    let mut all = Contexts::load()?;
    all.get(&name)?;
    all.contexts.remove(&name);
    if all.current.as_ref() == Some(&name) {
        all.current = None;
    }
    all.save()?;
    console::line(&format!("Context {name} removed"));
    Ok(())
}

/// `context list`: prints the names, with a star before the selected one.
pub async fn list(_: &Invocation) -> Result<(), Failure> {
    let all = Contexts::load()?;
    for name in all.contexts.keys() {
        let mark = if all.current.as_ref() == Some(name) {
            '*'
        } else {
            ' '
        };
        console::line(&format!("{mark} {name}"));
    }
    Ok(())
}

/// `context show <name>`: prints the stored flags without secrets.
pub async fn show(call: &Invocation) -> Result<(), Failure> {
    let name = name(&call.words, "show")?;
    for (flag, value) in Contexts::load()?.get(&name)? {
        console::line(&format!("--{flag}={}", hide(&shown(flag, value))));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_are_found_and_hidden() {
        let settings = |pairs: &[(&str, &str)]| -> Settings {
            let pairs = pairs.iter();
            pairs
                .map(|(a, b)| ((*a).to_owned(), (*b).to_owned()))
                .collect()
        };
        assert_eq!(
            secret(&settings(&[("user", "root"), ("cert", "a:b")])),
            None
        );
        assert_eq!(secret(&settings(&[("user", "root:pw")])), Some("password"));
        assert_eq!(secret(&settings(&[("password", "pw")])), Some("password"));
        assert_eq!(secret(&settings(&[("auth-jwt-token", "t")])), Some("token"));
        assert_eq!(shown("user", "root:pw"), "root:***");
        assert_eq!(shown("password", "pw"), "***");
        assert_eq!(shown("endpoints", "https://a:2379"), "https://a:2379");
    }
}
