//! The programs for the packages: a release build without symbols and without any path of the build machine.

use std::path::{Path, PathBuf};
use std::process::Command;

use super::Options;
use super::build::{self, cargo_home, date};
use crate::architecture::Architecture;
use crate::error::{Error, Result};
use crate::run::{output, say, succeeds};
use crate::{root, setup};

/// Names of the programs.
pub const PROGRAMS: [&str; 3] = ["etcd", "etcdctl", "etcdutl"];

/// The programs for the packages.
#[derive(Debug, Clone)]
pub struct Release {
    /// The directory with the three programs.
    pub dir: PathBuf,
    /// Their processor.
    pub architecture: Architecture,
    /// Ferrite's version.
    pub version: String,
    /// The lowest version of glibc that the programs require, such as `(2, 34)`; `None` if they are linked statically.
    pub glibc: Option<(u32, u32)>,
    /// The profile with which `etcd` was built.
    pub profile: Option<PathBuf>,
    /// The modification time of every file in a package, in seconds since 1970.
    pub date: u64,
}

impl Release {
    /// Takes the programs from the directory in the options, or builds them.
    ///
    /// # Errors
    /// The programs cannot be built or are missing, or the tools of a C compiler are missing.
    pub fn of(options: &Options, out: &Path) -> Result<Self> {
        let architecture = options.architecture;
        architecture.provide_tools()?;
        let from = match &options.bin_dir {
            Some(dir) => dir.clone(),
            None => build::programs(architecture, options.static_linking, &options.profile)?,
        };
        if !succeeds("strip", &["--version"]) || !succeeds("readelf", &["--version"]) {
            setup::packages(&["binutils"])?;
        }
        let dir = out.join("programs");
        std::fs::create_dir_all(&dir).map_err(Error::io(dir.display()))?;
        for program in PROGRAMS {
            let (from, to) = (from.join(program), dir.join(program));
            if !from.is_file() {
                return Err(Error::msg(format!("no program {}", from.display())));
            }
            let mut strip = Command::new(architecture.tool("strip"));
            strip.args(["--strip-unneeded", "-o"]).arg(&to).arg(&from);
            output(&mut strip)?;
            for trace in traces() {
                if !contains(&to, trace.as_bytes())? {
                    continue;
                }
                let words = format!("{program} has the path {trace} of this machine in it");
                match options.bin_dir {
                    Some(_) => say(&format!(
                        "{words}: leave --bin-dir away to have it built without"
                    )),
                    None => return Err(Error::msg(words)),
                }
            }
        }
        Ok(Self {
            architecture,
            glibc: glibc(&dir)?,
            version: env!("CARGO_PKG_VERSION").to_owned(),
            profile: Some(from.join(build::PROFILE_FILE)).filter(|it| it.is_file()),
            date: date()?,
            dir,
        })
    }

    /// Returns the output of a program with these arguments.
    ///
    /// # Errors
    /// It does not run on this machine, or fails.
    pub fn output_of(&self, program: &str, words: &[&str]) -> Result<String> {
        output(
            self.architecture
                .command(&self.dir.join(program))
                .args(words),
        )
    }
}

/// Returns texts that the programs must not contain.
fn traces() -> [String; 2] {
    [cargo_home(), root()].map(|path| format!("{}/", path.display()))
}

fn contains(file: &Path, words: &[u8]) -> Result<bool> {
    let bytes = std::fs::read(file).map_err(Error::io(file.display()))?;
    Ok(memchr::memmem::find(&bytes, words).is_some())
}

/// Returns the highest version of glibc whose symbols a program requires; `None` if they are linked statically.
fn glibc(dir: &Path) -> Result<Option<(u32, u32)>> {
    let mut newest = (0, 0);
    let mut needed = Vec::new();
    for program in PROGRAMS {
        let asked = |what: &str| output(Command::new("readelf").arg(what).arg(dir.join(program)));
        newest = newest.max(newest_glibc(&asked("--version-info")?));
        needed.extend(libraries(&asked("--dynamic")?));
    }
    match (newest, needed.as_slice()) {
        (_, []) => Ok(None),
        ((0, 0), [library, ..]) => Err(Error::msg(format!(
            "the programs ask for {library}, and for no glibc"
        ))),
        _ => Ok(Some(newest)),
    }
}

/// Returns the shared libraries in the output of `readelf --dynamic`.
fn libraries(text: &str) -> Vec<String> {
    text.lines()
        .filter(|line| line.contains("(NEEDED)"))
        .filter_map(|line| Some(line.split_once('[')?.1.trim_end_matches(']').to_owned()))
        .collect()
}

fn newest_glibc(text: &str) -> (u32, u32) {
    text.split("GLIBC_")
        .skip(1)
        .filter_map(|rest| {
            let end = rest.find(|c: char| !c.is_ascii_digit() && c != '.');
            let mut parts = rest[..end.unwrap_or(rest.len())].split('.');
            Some((parts.next()?.parse().ok()?, parts.next()?.parse().ok()?))
        })
        .max()
        .unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::{libraries, newest_glibc};

    #[test]
    fn needed_libraries_are_read_from_the_dynamic_section() {
        let shared = " 0x01 (NEEDED)  Shared library: [libm.so.6]\n 0x01 (NEEDED)  Shared library: [libc.so.6]\n 0x0c (INIT) 0x5000\n";
        assert_eq!(libraries(shared), ["libm.so.6", "libc.so.6"]);
        assert!(libraries(" 0x0c (INIT) 0x5000\n").is_empty());
    }

    #[test]
    fn versions_are_compared_as_numbers() {
        let text = "0x0010: Name: GLIBC_2.4  Flags: none\n Name: GLIBC_2.34\n Name: GLIBC_2.2.5\n(GLIBC_PRIVATE)";
        assert_eq!(newest_glibc(text), (2, 34));
        assert_eq!(newest_glibc("Name: GCC_3.0"), (0, 0));
    }
}
