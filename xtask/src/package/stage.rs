//! A directory with the contents of a package. Files have defined modes, and are packed with one owner and one
//! time.

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use super::release::{PROGRAMS, Release};
use super::{man, notices};
use crate::error::{Error, Result};
use crate::root;
use crate::run::output;

/// A directory that will be packed.
#[derive(Debug)]
pub struct StagingDir {
    dir: PathBuf,
}

/// Where each kind of file is installed, relative to the package's root.
#[derive(Debug, Clone, Copy)]
pub struct InstallPaths {
    /// Programs.
    pub bin: &'static str,
    /// Documentation.
    pub doc: &'static str,
    /// Manual pages, in the subdirectory `man1`.
    pub man: &'static str,
    /// Completions for bash, zsh and fish.
    pub completions: [&'static str; 3],
    /// Units of systemd.
    pub units: &'static str,
}

impl StagingDir {
    /// Creates an empty directory, and removes an existing one.
    ///
    /// # Errors
    /// It cannot be created.
    pub fn new(dir: PathBuf) -> Result<Self> {
        if dir.exists() {
            std::fs::remove_dir_all(&dir).map_err(Error::io(dir.display()))?;
        }
        let stage = Self { dir };
        stage.folder(&stage.dir)?;
        Ok(stage)
    }

    /// Uses an existing directory.
    #[must_use]
    pub fn around(dir: PathBuf) -> Self {
        Self { dir }
    }

    /// Returns the path.
    #[must_use]
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    fn folder(&self, path: &Path) -> Result<()> {
        std::fs::create_dir_all(path).map_err(Error::io(path.display()))?;
        // Set the mode explicitly, whatever the umask is.
        for folder in path
            .ancestors()
            .take_while(|path| path.starts_with(&self.dir))
        {
            let mode = std::fs::Permissions::from_mode(0o755);
            std::fs::set_permissions(folder, mode).map_err(Error::io(folder.display()))?;
        }
        Ok(())
    }

    /// Writes a file.
    ///
    /// # Errors
    /// It cannot be written.
    pub fn put(&self, path: &str, mode: u32, bytes: impl AsRef<[u8]>) -> Result<()> {
        let path = self.dir.join(path);
        self.folder(path.parent().unwrap_or(&self.dir))?;
        std::fs::write(&path, bytes).map_err(Error::io(path.display()))?;
        let mode = std::fs::Permissions::from_mode(mode);
        std::fs::set_permissions(&path, mode).map_err(Error::io(path.display()))
    }

    /// Writes a compressed file without a name and a time in its header.
    ///
    /// # Errors
    /// It cannot be written.
    pub fn put_gz(&self, path: &str, bytes: impl AsRef<[u8]>) -> Result<()> {
        self.put(path, 0o644, bytes)?;
        let file = self.dir.join(path);
        output(
            Command::new("gzip")
                .args(["--best", "--no-name", "--force"])
                .arg(file),
        )
        .map(drop)
    }

    /// Copies a file of the source tree.
    ///
    /// # Errors
    /// It cannot be read or written.
    pub fn copy(&self, source: &str, path: &str, mode: u32) -> Result<()> {
        let from = root().join(source);
        let bytes = std::fs::read(&from).map_err(Error::io(from.display()))?;
        self.put(path, mode, bytes)
    }

    /// Adds the files that every package contains.
    ///
    /// # Errors
    /// A program fails, or a file cannot be read or written.
    pub fn fill(&self, release: &Release, places: InstallPaths) -> Result<()> {
        for program in PROGRAMS {
            let from = release.dir.join(program);
            let bytes = std::fs::read(&from).map_err(Error::io(from.display()))?;
            self.put(&format!("{}/{program}", places.bin), 0o755, bytes)?;
            let page = man::page(release, program)?;
            self.put_gz(&format!("{}/man1/{program}.1", places.man), page)?;
        }
        let [bash, zsh, fish] = places.completions;
        for program in ["etcdctl", "etcdutl"] {
            for (shell, path) in [
                ("bash", format!("{bash}/{program}")),
                ("zsh", format!("{zsh}/_{program}")),
                ("fish", format!("{fish}/{program}.fish")),
            ] {
                self.put(
                    &path,
                    0o644,
                    release.output_of(program, &["completion", shell])?,
                )?;
            }
        }
        for unit in [
            "etcd.service",
            "etcd-backup.service",
            "etcd-backup.timer",
            "etcd-backup-run.service",
        ] {
            let source = format!("deploy/systemd/{unit}");
            self.copy(&source, &format!("{}/{unit}", places.units), 0o644)?;
        }
        let doc = places.doc;
        for page in documents()? {
            self.copy(&page, &format!("{doc}/{page}"), 0o644)?;
        }
        self.put_gz(&format!("{doc}/third-party.txt"), notices::text()?)
    }

    /// Packs the directory into a tar file that depends only on the files.
    ///
    /// # Errors
    /// `tar` or `gzip` fails.
    pub fn pack(&self, date: u64, to: &Path) -> Result<()> {
        let mut tar = Command::new("tar");
        tar.args(["--create", "--format=gnu", "--sort=name", "--numeric-owner"])
            .args(["--owner=0", "--group=0"])
            .arg(format!("--mtime=@{date}"))
            .args(["--use-compress-program", "gzip --no-name"])
            .arg("--file")
            .arg(to)
            .arg("--directory")
            .arg(&self.dir)
            .arg(".");
        output(&mut tar).map(drop)
    }
}

/// Returns the documents for operators.
fn documents() -> Result<Vec<String>> {
    let mut found = ["README.md", "README.ru.md", "SECURITY.md"]
        .map(str::to_owned)
        .to_vec();
    let mut folders = [
        "docs",
        "deploy/kubernetes",
        "deploy/helm/ferrite",
        "examples",
    ]
    .map(str::to_owned)
    .to_vec();
    while let Some(folder) = folders.pop() {
        let path = root().join(&folder);
        for entry in std::fs::read_dir(&path).map_err(Error::io(path.display()))? {
            let entry = entry.map_err(Error::io(path.display()))?;
            let name = format!("{folder}/{}", entry.file_name().to_string_lossy());
            // Python and its linters leave caches beside the examples.
            if name.contains("/.") || name.ends_with("/__pycache__") {
                continue;
            }
            match entry.path().is_dir() {
                true => folders.push(name),
                false => found.push(name),
            }
        }
    }
    found.sort();
    Ok(found)
}
