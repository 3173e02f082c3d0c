//! The release build of the packages, whose programs contain no path of this machine.
//!
//! `etcd` is compiled twice. The first program counts how often each part of its code runs while the load generator sends
//! typical requests. With these counts the compiler optimises the second one, which needs less CPU time.

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::architecture::Architecture;
use crate::error::{Error, Result};
use crate::run::{cargo, output, run_visible, say};
use crate::{root, target_dir};

/// The crate of `etcd`.
const SERVER: &str = "ferrite-server";
/// The crates of `etcdctl` and `etcdutl`.
const TOOLS: [&str; 2] = ["ferrite-ctl", "ferrite-utl"];
/// The compiler's option for a profile without the values of variables, which a mapped file cannot store.
const WITHOUT_VALUES: &str = "-Cllvm-args=-disable-vp";

/// The name of the profile with which `etcd` was built. The file is beside that program.
pub const PROFILE_FILE: &str = "etcd.profdata";

/// Whether a profile of typical requests guides the compiler.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Profile {
    /// Measure a profile with the load generator. If the toolchain has no `llvm-tools`, build without one.
    #[default]
    Measured,
    /// Use the profile in this file, to repeat an earlier build.
    Given(PathBuf),
    /// Build without a profile, in a third of the time.
    None,
}

/// Builds the three programs and returns their directory. With `static_linking`, the system's libraries are part of them.
///
/// # Errors
/// A program cannot be built, or `etcd` does not run.
pub fn programs(
    architecture: Architecture,
    static_linking: bool,
    profile: &Profile,
) -> Result<PathBuf> {
    let build = Build::new(architecture, static_linking)?;
    let used = match profile {
        Profile::Given(file) => {
            let file = file.canonicalize().map_err(Error::io(file.display()))?;
            build.run(&[SERVER], &using(&file))?;
            Some(file)
        }
        // An emulator is too slow to run the load of a profile.
        Profile::Measured if !architecture.is_foreign() => profile_reader()
            .map(|reader| build.run_guided(&reader))
            .transpose()?,
        _ => None,
    };
    let beside = build.programs().join(PROFILE_FILE);
    match used {
        Some(file) => {
            build.run(&TOOLS, &[])?;
            // The two paths may name one file.
            let bytes = std::fs::read(&file).map_err(Error::io(file.display()))?;
            std::fs::write(&beside, bytes).map_err(Error::io(beside.display()))?;
        }
        None => {
            build.run(&[TOOLS[0], TOOLS[1], SERVER], &[])?;
            let _of_an_earlier_build = std::fs::remove_file(beside);
        }
    }
    Ok(build.programs())
}

/// The compiler's options for a program that counts. The counts are in a mapped file, because a member ends by a signal.
fn counting(counts: &Path) -> [String; 3] {
    [
        format!("-Cprofile-generate={}", counts.display()),
        "-Cllvm-args=-runtime-counter-relocation".to_owned(),
        WITHOUT_VALUES.to_owned(),
    ]
}

/// The compiler's options for a program that is optimised with this profile.
#[must_use]
pub fn using(profile: &Path) -> [String; 2] {
    [
        format!("-Cprofile-use={}", profile.display()),
        WITHOUT_VALUES.to_owned(),
    ]
}

/// Builds a program twice: to measure a profile, and with this profile. `build` gets additional options for the compiler.
/// `exercise` runs the first program with its argument in `LLVM_PROFILE_FILE`. Returns the file of the profile.
///
/// # Errors
/// One of the steps fails.
pub fn guided(
    counts: &Path,
    reader: &Path,
    build: impl Fn(&[String]) -> Result<()>,
    exercise: impl FnOnce(&Path) -> Result<()>,
) -> Result<PathBuf> {
    build(&counting(counts))?;
    // Counts of an earlier build do not fit this one.
    let _ = std::fs::remove_dir_all(counts);
    std::fs::create_dir_all(counts).map_err(Error::io(counts.display()))?;
    // One file for each process, which is complete at any time.
    exercise(&counts.join("%p%c.profraw"))?;
    let profile = counts.join(PROFILE_FILE);
    output(
        Command::new(reader)
            .arg("merge")
            .arg("-o")
            .arg(&profile)
            .arg(counts),
    )?;
    build(&using(&profile))?;
    Ok(profile)
}

/// Sends typical requests to the counting `etcd` in this directory.
fn send_requests(programs: &Path, profile_files: &Path) -> Result<()> {
    let bench = ["build", "--release", "--locked", "-p", "ferrite-bench"];
    run_visible(cargo().args(bench))?;
    run_visible(
        Command::new(target_dir().join("release/ferrite-bench"))
            .arg("exercise")
            .arg("--ferrite")
            .arg(programs)
            .env("LLVM_PROFILE_FILE", profile_files),
    )
}

/// Returns the toolchain's program that reads profiles, if it is installed.
#[must_use]
pub fn installed_profile_reader() -> Option<PathBuf> {
    let libraries = output(Command::new("rustc").args(["--print", "target-libdir"])).ok()?;
    let reader = Path::new(libraries.trim()).with_file_name("bin/llvm-profdata");
    reader.is_file().then_some(reader)
}

/// Returns the toolchain's program that reads profiles, and installs it if it is missing. Without rustup there may be none.
fn profile_reader() -> Option<PathBuf> {
    if installed_profile_reader().is_none() {
        let installed = crate::setup::component("llvm-tools");
        installed.unwrap_or_else(|why| say(&why.to_string()));
    }
    let reader = installed_profile_reader();
    if reader.is_none() {
        say("etcd is built without a profile, because the toolchain has no llvm-tools");
    }
    reader
}

/// Cargo's settings for the packages.
struct Build {
    dir: PathBuf,
    architecture: Architecture,
    /// The compiler's name of the platform.
    target: String,
    rust_flags: Vec<String>,
    c_flags: String,
}

impl Build {
    fn new(architecture: Architecture, static_linking: bool) -> Result<Self> {
        let mut rust_flags: Vec<String> = std::env::var("RUSTFLAGS")
            .map(|flags| flags.split_whitespace().map(str::to_owned).collect())
            .unwrap_or_default();
        let mut c_flags = std::env::var("CFLAGS").unwrap_or_default();
        for (path, name) in [
            (cargo_home(), "/cargo"),
            (root(), "/ferrite"),
            (target_dir(), "/ferrite/target"),
        ] {
            rust_flags.push(format!("--remap-path-prefix={}={name}", path.display()));
            c_flags.push_str(&format!(" -ffile-prefix-map={}={name}", path.display()));
        }
        if static_linking {
            rust_flags.push("-Ctarget-feature=+crt-static".to_owned());
        }
        Ok(Self {
            dir: target_dir().join("package-build"),
            architecture,
            target: match architecture.is_foreign() {
                true => architecture.target(),
                false => host()?,
            },
            rust_flags,
            c_flags,
        })
    }

    /// The directory with the programs.
    fn programs(&self) -> PathBuf {
        self.dir.join(&self.target).join("release")
    }

    /// Builds `etcd` twice: to measure a profile, and with this profile.
    fn run_guided(&self, reader: &Path) -> Result<PathBuf> {
        guided(
            &self.dir.join("profile"),
            reader,
            |flags| self.run(&[SERVER], flags),
            |files| send_requests(&self.programs(), files),
        )
    }

    fn run(&self, crates: &[&str], more_flags: &[String]) -> Result<()> {
        let flags = [self.rust_flags.as_slice(), more_flags].concat();
        let mut build = cargo();
        build
            .args(["build", "--release", "--locked", "--bins", "--target-dir"])
            .arg(&self.dir)
            // With an explicit target, the flags do not apply to procedural macros and build scripts. The compiler loads the
            // macros, so they must be shared libraries that do not count.
            .env("CARGO_BUILD_TARGET", &self.target)
            .envs(self.architecture.cargo_variables())
            // The arguments are separated by a character that no path contains.
            .env("CARGO_ENCODED_RUSTFLAGS", flags.join("\x1f"))
            // The allocator's C code contains the time of its build.
            .env("SOURCE_DATE_EPOCH", date()?.to_string())
            .env("CFLAGS", &self.c_flags);
        for name in crates {
            build.args(["--package", name]);
        }
        run_visible(&mut build)
    }
}

fn host() -> Result<String> {
    let said = output(Command::new("rustc").arg("-vV"))?;
    said.lines()
        .find_map(|line| line.strip_prefix("host: "))
        .map(str::to_owned)
        .ok_or_else(|| Error::msg(format!("rustc -vV names no host: {said}")))
}

/// The directory of cargo's downloads.
pub(super) fn cargo_home() -> PathBuf {
    let home = || std::env::var_os("HOME").map(|home| PathBuf::from(home).join(".cargo"));
    std::env::var_os("CARGO_HOME")
        .map(PathBuf::from)
        .or_else(home)
        .unwrap_or_else(|| ".cargo".into())
}

/// Returns the time for the files: `SOURCE_DATE_EPOCH` or, without it, the time of the last commit.
pub(super) fn date() -> Result<u64> {
    if let Ok(given) = std::env::var("SOURCE_DATE_EPOCH") {
        let number = given.parse();
        return number.map_err(|_| Error::msg(format!("SOURCE_DATE_EPOCH is {given:?}")));
    }
    let mut git = Command::new("git");
    git.args(["log", "-1", "--format=%ct"]).current_dir(root());
    let said = output(&mut git).unwrap_or_default();
    // Without a git history, use the day of the first version.
    Ok(said.trim().parse().unwrap_or(1_764_288_000))
}
