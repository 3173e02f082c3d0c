//! Makes all files of a release in one directory. It publishes nothing: `.github/workflows/release.yml` does.

use std::path::{Path, PathBuf};
use std::process::Command;

use clap::ValueEnum;

use crate::architecture::Architecture;
use crate::error::{Error, Result};
use crate::manifests::CHART;
use crate::package::{self, Kind, notices};
use crate::run::{output, say};
use crate::{root, target_dir, tools};

const VERSION: &str = env!("CARGO_PKG_VERSION");

/// Options of `cargo xtask release`.
#[derive(Debug, clap::Args)]
pub struct Options {
    /// The git tag to release; it must be `v` and the version
    #[arg(long)]
    tag: Option<String>,
    /// The repository to which the images will be pushed; it becomes the chart's default
    #[arg(long, value_name = "NAME")]
    image_repository: Option<String>,
    /// Directory with built programs in amd64/ and arm64/ [default: release builds]
    #[arg(long, value_name = "DIR")]
    bin_dirs: Option<PathBuf>,
}

/// Makes `target/release-files`, and the release's notes beside it.
///
/// # Errors
/// The tag or the changelog does not match the version, or a package cannot be made.
pub fn make(options: &Options) -> Result<()> {
    if let Some(tag) = options
        .tag
        .as_ref()
        .filter(|tag| tag.strip_prefix('v') != Some(VERSION))
    {
        return Err(Error::msg(format!(
            "the tag is {tag}, but Cargo.toml has the version {VERSION}"
        )));
    }
    let changelog = read(&root().join("CHANGELOG.md"))?;
    let notes = notes(&changelog, VERSION).ok_or_else(|| {
        Error::msg(format!(
            "CHANGELOG.md does not begin with the entry {VERSION}"
        ))
    })?;
    let (out, work) = (
        target_dir().join("release-files"),
        target_dir().join("release-work"),
    );
    for dir in [&out, &work] {
        // Files of an earlier run must not be published.
        let _ = std::fs::remove_dir_all(dir);
        std::fs::create_dir_all(dir).map_err(Error::io(dir.display()))?;
    }
    let mut files = vec![chart(options.image_repository.as_deref(), &work)?];
    for &architecture in Architecture::value_variants() {
        let package = package::Options {
            architecture,
            bin_dir: options
                .bin_dirs
                .as_ref()
                .map(|dir| dir.join(architecture.name())),
            out: Some(work.clone()),
            tag: Some(format!("ferrite-etcd:{VERSION}-{}", architecture.name())),
            ..package::Options::default()
        };
        files.extend(package::make(
            &[Kind::Deb, Kind::Tar, Kind::Image],
            &package,
        )?);
    }
    let dependencies = work.join(format!("ferrite-{VERSION}-dependencies.cdx.json"));
    write(&dependencies, &notices::bill_of_materials(VERSION)?)?;
    files.push(dependencies);

    files.sort();
    let mut sums = Command::new("sha256sum");
    for file in &files {
        let name = file.file_name().unwrap_or_default();
        std::fs::rename(file, out.join(name)).map_err(Error::io(file.display()))?;
        sums.arg(name);
    }
    write(&out.join("SHA256SUMS"), &output(sums.current_dir(&out))?)?;
    write(&target_dir().join("release-notes.md"), notes)?;
    std::fs::remove_dir_all(&work).map_err(Error::io(work.display()))?;
    say(&format!("the release is in {}", out.display()));
    Ok(())
}

/// Packs the chart, with another default for the image's repository if there is one.
fn chart(image_repository: Option<&str>, work: &Path) -> Result<PathBuf> {
    let copy = work.join("chart");
    output(
        Command::new("cp")
            .arg("-RL")
            .arg(root().join(CHART))
            .arg(&copy),
    )?;
    if let Some(repository) = image_repository {
        let values = copy.join("values.yaml");
        let line = format!("repository: {repository:?}");
        write(
            &values,
            &read(&values)?.replace("repository: ferrite-etcd", &line),
        )?;
    }
    let mut helm = Command::new(tools::HELM.provide()?);
    output(
        helm.arg("package")
            .arg(&copy)
            .arg("--destination")
            .arg(work),
    )?;
    Ok(work.join(format!("ferrite-{VERSION}.tgz")))
}

/// Returns the first entry of the changelog, if it is that of this version.
fn notes<'a>(changelog: &'a str, version: &str) -> Option<&'a str> {
    let (heading, text) = changelog.split("\n## ").nth(1)?.split_once('\n')?;
    (heading == version).then(|| text.trim_start())
}

fn read(file: &Path) -> Result<String> {
    std::fs::read_to_string(file).map_err(Error::io(file.display()))
}

fn write(file: &Path, text: &str) -> Result<()> {
    std::fs::write(file, text).map_err(Error::io(file.display()))
}

#[cfg(test)]
mod tests {
    use super::notes;

    #[test]
    fn the_notes_are_the_first_entry_and_must_have_the_version() {
        let changelog = "# Changelog\n\n## 1.1.0\n\nNew.\n\n### Fixed\n\n## 1.0.0\n\nOld.\n";
        assert_eq!(notes(changelog, "1.1.0"), Some("New.\n\n### Fixed\n"));
        assert_eq!(notes(changelog, "1.0.0"), None);
        assert_eq!(
            notes("# Changelog\n\n## Unreleased\n\n## 1.1.0\n", "1.1.0"),
            None
        );
    }
}
