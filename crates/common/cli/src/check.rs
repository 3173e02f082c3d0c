//! Checks a tree of commands, for the tests of its program.

use crate::flags::ParsedFlags;
use crate::program::{CommandMatch, Program};

/// Returns the command with these names and all commands below it.
fn subtree<R: Copy>(program: &'static Program<R>, names: &[Vec<u8>]) -> Vec<CommandMatch<R>> {
    let mut all = vec![program.find(names)];
    for child in all[0].children() {
        all.extend(subtree(program, &[names, &[child.name.into()]].concat()));
    }
    all
}

/// Panics unless every default can be parsed and every required flag exists.
pub fn flags<R: Copy>(program: &'static Program<R>) {
    for found in subtree(program, &[]) {
        let values = ParsedFlags::new(found.known());
        let required = found.command().map_or(&[][..], |c| c.required);
        for name in values.known().iter().map(|flag| &flag.name).chain(required) {
            assert!(values.get(name).is_some(), "{name}");
        }
    }
}

/// Panics unless every example is a valid call of its command. Returns the commands without examples or subcommands.
pub fn examples<R: Copy>(program: &'static Program<R>) -> Vec<String> {
    let mut without = Vec::new();
    for found in subtree(program, &[]) {
        let name = found.full_name();
        let examples = found.command().map_or(&[][..], |c| c.examples);
        for (_, line) in examples {
            let typed = program.find(&arguments(line, program.name).expect(line));
            // The example of "auth enable" starts with the commands that must run first.
            let is_called = typed.full_name() == name || line.contains(&format!("; {name}"));
            assert!(is_called && matches!(typed.parse(), Ok(Some(_))), "{line}");
        }
        if examples.is_empty() && found.children().is_empty() {
            without.push(name);
        }
    }
    without
}

/// Returns the arguments that a shell would pass to `program`, without the program's name. Other commands before it
/// or in the same pipe are ignored. `None` if the line does not call `program`.
fn arguments(line: &str, program: &str) -> Option<Vec<Vec<u8>>> {
    let mut words: Vec<String> = Vec::new();
    let mut word: Option<String> = None;
    let mut quote = None;
    for c in line.chars() {
        match (quote, c) {
            (Some(q), c) if c == q => quote = None,
            (Some(_), c) => word.get_or_insert_default().push(c),
            (None, '\'' | '"') => {
                quote = Some(c);
                word.get_or_insert_default();
            }
            (None, '|' | '>' | '<' | ';' | ')' | '(') => {
                words.extend(word.take());
                words.push(c.to_string());
            }
            (None, ' ') => words.extend(word.take()),
            (None, c) => word.get_or_insert_default().push(c),
        }
    }
    words.extend(word);
    let at = words.iter().position(|w| w == program)?;
    let own = words[at + 1..]
        .iter()
        .take_while(|w| !["|", ">", "<", ";", ")", "("].contains(&w.as_str()));
    Some(own.map(|w| w.clone().into_bytes()).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn example_lines_are_split_like_shell_words() {
        let read = |line| {
            let words = arguments(line, "etcdctl")?;
            let texts = words.into_iter().map(|w| String::from_utf8(w).unwrap());
            Some(texts.collect::<Vec<_>>())
        };
        assert_eq!(
            read("cat f | etcdctl put \"a b\" '' > /dev/null"),
            Some(vec!["put".to_owned(), "a b".to_owned(), String::new()])
        );
        assert_eq!(
            read("source <(etcdctl completion bash)"),
            Some(vec!["completion".to_owned(), "bash".to_owned()])
        );
        assert_eq!(read("etcdutl version"), None);
    }
}
