//! Finds the program that runs a member on this machine, with its flags and variables. It changes nothing.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

/// The database within a data directory.
const DATABASE: &str = "member/snap/db";

/// The command line and the environment of a program.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RunningProgram {
    /// The arguments, without the program's name.
    pub arguments: Vec<String>,
    /// The variables that set flags (`ETCD_…`).
    pub variables: Vec<(String, String)>,
    /// The program's directory in `/proc`.
    pub process: PathBuf,
}

impl RunningProgram {
    /// Returns the path under which this process finds a file of the program, which may run in a container.
    pub fn locate(&self, path: &str) -> String {
        let base = if path.starts_with('/') {
            "root"
        } else {
            "cwd/"
        };
        format!("{}/{base}{path}", self.process.display())
    }
}

/// Finds the program that has the member's database open. Returns `None` if there is none, or if this user has no
/// permission to inspect it.
///
/// Files are compared by their inodes, because a container may have the database under another path.
pub fn find(data_dir: &Path) -> Option<RunningProgram> {
    let database = fs::metadata(data_dir.join(DATABASE)).ok()?;
    let is_database = |path: &Path| {
        fs::metadata(path)
            .is_ok_and(|file| (file.dev(), file.ino()) == (database.dev(), database.ino()))
    };
    with_open_file(is_database).next()
}

/// Returns the programs that have the database of any member open, as far as this user may inspect them.
pub fn all() -> impl Iterator<Item = RunningProgram> {
    with_open_file(|path| fs::read_link(path).is_ok_and(|file| file.ends_with(DATABASE)))
}

fn with_open_file(is_wanted: impl Fn(&Path) -> bool) -> impl Iterator<Item = RunningProgram> {
    let own = std::process::id().to_string();
    let processes = fs::read_dir("/proc").into_iter().flatten().flatten();
    processes
        .filter(move |process| {
            let name = process.file_name();
            let is_process = name.to_string_lossy().bytes().all(|b| b.is_ascii_digit());
            is_process
                && *name != *own
                && fs::read_dir(process.path().join("fd"))
                    .is_ok_and(|files| files.flatten().any(|file| is_wanted(&file.path())))
        })
        .filter_map(|process| inspect(process.path()))
}

fn inspect(process: PathBuf) -> Option<RunningProgram> {
    let read = |name: &str| -> Option<Vec<String>> {
        let bytes = fs::read(process.join(name)).ok()?;
        let items = bytes
            .strip_suffix(b"\0")
            .unwrap_or(&bytes)
            .split(|b| *b == 0);
        Some(
            items
                .map(|item| String::from_utf8_lossy(item).into_owned())
                .collect(),
        )
    };
    let variables = read("environ").unwrap_or_default();
    Some(RunningProgram {
        arguments: read("cmdline")?.into_iter().skip(1).collect(),
        variables: variables
            .iter()
            .filter_map(|variable| variable.split_once('='))
            .filter(|(name, _)| name.starts_with("ETCD_"))
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .collect(),
        process,
    })
}

#[cfg(test)]
mod tests {
    use std::process::{Command, Stdio};

    use super::*;

    #[test]
    fn the_program_that_has_the_database_open_is_found() {
        let dir = tempfile::tempdir().expect("a directory");
        assert_eq!(find(dir.path()), None);
        let database = dir.path().join("member/snap/db");
        fs::create_dir_all(database.parent().expect("a parent")).expect("a directory");
        fs::write(&database, b"").expect("a file");
        assert_eq!(find(dir.path()), None);
        let mut program = Command::new("sleep")
            .arg("60")
            .env_clear()
            .env("ETCD_NAME", "m 0")
            .stdin(fs::File::open(&database).expect("it opens"))
            .stdout(Stdio::null())
            .spawn()
            .expect("sleep starts");
        let found = find(dir.path());
        program.kill().expect("it can be killed");
        program.wait().expect("it ends");
        assert_eq!(
            found,
            Some(RunningProgram {
                arguments: vec!["60".to_owned()],
                variables: vec![("ETCD_NAME".to_owned(), "m 0".to_owned())],
                process: format!("/proc/{}", program.id()).into(),
            })
        );
    }
}
