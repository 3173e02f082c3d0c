//! Words that must not be in the repository.

use super::{File, Line, has_word, lines};

fn nothing_unfinished_is_left(files: &[File]) -> Vec<String> {
    let markers = ["todo!", "unimplemented!", "FIXME", "XXX", "TODO"];
    let in_line = |line: Line<'_>| {
        let marker = markers.iter().find(|marker| has_word(line.text, marker))?;
        Some(line.violation(format!("{marker}: open an issue instead")))
    };
    lines(files, |path| path != "Cargo.lock")
        .filter_map(in_line)
        .collect()
}

test_rule!(
    nothing_unfinished_is_left,
    ["crates/pure/raft/src/log.rs" => concat!("// TO", "DO: check the term")] is "open an issue",
);

fn no_machine_and_no_mirror_is_named(files: &[File]) -> Vec<String> {
    // The words are assembled, so that a search of the repository does not find them here.
    let words = [
        concat!("/wo", "rk/"),
        concat!("/ro", "ot/"),
        concat!("/home", "/"),
        concat!("/tmp/", "oracle"),
        concat!(".cargo/", "registry"),
        concat!("artifac", "tory"),
        concat!("index.crates", ".io"),
        concat!("static.crates", ".io"),
        concat!("pypi", ".org"),
        concat!("python", "hosted"),
        concat!("deb.deb", "ian.org"),
    ];
    let is_in_path = |c: char| c.is_ascii_alphanumeric() || c == '.' || c == '/';
    let in_line = |line: Line<'_>| {
        let word = words.iter().find(|word| {
            // An absolute path begins with its slash.
            let mut places = line.text.match_indices(*word);
            places.any(|(at, _)| !word.starts_with('/') || !line.text[..at].ends_with(is_in_path))
        })?;
        Some(line.violation(word))
    };
    lines(files, |_| true).filter_map(in_line).collect()
}

test_rule!(
    no_machine_and_no_mirror_is_named,
    ["README.md" => concat!("docs/home", "/index.md\ncd /home", "/ann/ferrite")] is "README.md:2",
    ["xtask/go.txt" => concat!("--index-url https://pypi", ".org/simple")] is "go.txt:1",
);

/// Whether a file is a licence, or generated or captured data.
fn is_not_written_here(path: &str) -> bool {
    ["LICENSE", "/src/gen/", "/corpus/", "/captured/"]
        .iter()
        .any(|part| path.contains(part))
}

fn etcd_and_ferrite_are_called_by_their_names(files: &[File]) -> Vec<String> {
    let in_line = |line: Line<'_>| {
        // Names in code count too.
        let text = line.text.to_ascii_lowercase().replace('_', " ");
        let word = ["ours", "theirs", "the original"]
            .into_iter()
            .find(|word| has_word(&text, word))?;
        Some(line.violation(format!("{word:?}: write Ferrite or etcd")))
    };
    lines(files, |path| !is_not_written_here(path))
        .filter_map(in_line)
        .collect()
}

test_rule!(
    etcd_and_ferrite_are_called_by_their_names,
    ["docs/compat.md" => "Two hours.\nThe original answers first.", "LICENSE" => "the original"] is "compat.md:2",
    ["crates/io/wal/tests/log.rs" => "fn ours_is_equal() {}"] is "\"ours\"",
    ["crates/io/wal/tests/log.rs" => "let theirs = 1;"] is "\"theirs\"",
);
