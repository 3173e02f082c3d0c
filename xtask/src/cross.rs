//! Checks the systems that this machine is not: Linux on arm64 under an emulator, and macOS with the compiler alone.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

use clap::ValueEnum;

use crate::architecture::{Architecture, provide_target};
use crate::error::{Error, Result};
use crate::package::release::PROGRAMS;
use crate::run::{cargo, output, run_visible, say};
use crate::{FEATURES, WORKSPACE, quick_tier, root, target_dir, tools};

/// The crates of the three programs.
const CRATES: [&str; 3] = ["-pferrite-server", "-pferrite-ctl", "-pferrite-utl"];
/// The tests of the bytes on disk, as arguments of `cargo test`.
const FORMAT_TESTS: [&str; 15] = [
    "-pferrite-bolt",
    "-pferrite-wal",
    "-pferrite-membership",
    "-pferrite-mvcc",
    "--test=bolt",
    "--test=wal",
    "--test=membership",
    "--test=mvcc",
    "--",
    "format::",
    "behaviour::",
    "captured::",
    "log::",
    "snap_dir::",
    "golden_hashkv::",
];
/// The page sizes of kernels for arm64, in bytes.
const PAGE_SIZES: [u32; 3] = [64 << 10, 16 << 10, 4 << 10];
/// The limit of each time that the walkthrough measures, in milliseconds. Emulated programs need most of a second to start.
const PAUSE_LIMIT: &str = "15000";

/// A system to check.
#[derive(Debug, Clone, Copy, ValueEnum)]
pub enum System {
    /// Build for Linux on arm64; run the tests of the file formats and the walkthrough under qemu-user
    Arm64,
    /// Check that `cargo cluster` and the programs compile for macOS on arm64; nothing is linked or run
    Macos,
}

/// Checks a system.
///
/// # Errors
/// A tool cannot be installed, or a build or test fails.
pub fn check(system: System) -> Result<()> {
    match system {
        System::Arm64 => arm64(),
        System::Macos => macos(),
    }
}

fn arm64() -> Result<()> {
    let architecture = Architecture::Arm64;
    if !architecture.is_foreign() {
        return Err(Error::msg(
            "this machine is arm64: run `cargo xtask test --all`",
        ));
    }
    architecture.provide_tools()?;
    let target = architecture.target();
    let cross = |verb: &str| {
        let mut command = cargo();
        command.args([verb, "--locked", "--target", &target]);
        command.envs(architecture.cargo_variables());
        // The dynamic loader uses the rest of its last page, and qemu does not map that rest if pages are large.
        command.env(
            "CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_RUSTFLAGS",
            "-Ctarget-feature=+crt-static",
        );
        command
    };
    run_visible(cross("build").arg("--bins").args(CRATES))?;
    run_visible(cross("test").arg("--quiet").args(FORMAT_TESTS))?;

    let programs = target_dir().join(&target).join("debug");
    // The library of the checksum decides in its build script whether it can use the processor's instructions.
    let code = output(Command::new(architecture.tool("nm")).arg(programs.join("etcd")))?;
    if !code.contains("hw_aarch64") {
        return Err(Error::msg(
            "etcd computes CRC-32C without the processor's instructions",
        ));
    }
    let emulated = programs.join("emulated");
    write_wrappers(architecture, &programs, &emulated)?;
    run_visible(cargo().args(["build", "--locked", "-pferrite-dev", "-pferrite-ctl"]))?;
    for page_size in PAGE_SIZES {
        say(&format!("the walkthrough with pages of {page_size} bytes"));
        let limits = [
            "--leader-stop-limit",
            "--leader-kill-limit",
            "--follower-limit",
            "--list-limit",
        ];
        run_visible(
            Command::new(target_dir().join("debug/ferrite-dev"))
                .args(["walkthrough", "--loopback", "--bin-dir"])
                .arg(&emulated)
                .args(limits.map(|limit| format!("{limit}={PAUSE_LIMIT}")))
                // The emulator cannot start twenty programs a second.
                .arg("--writer")
                .arg(target_dir().join("debug/etcdctl"))
                .env("QEMU_PAGESIZE", page_size.to_string()),
        )?;
    }
    Ok(())
}

/// Writes a script for each program that runs it in the emulator, so that the kernel need not know the foreign format.
fn write_wrappers(architecture: Architecture, programs: &Path, dir: &Path) -> Result<()> {
    std::fs::create_dir_all(dir).map_err(Error::io(dir.display()))?;
    let emulator = architecture.emulator().join(" ");
    for program in PROGRAMS {
        let (script, program) = (dir.join(program), programs.join(program));
        let text = format!(
            "#!/bin/sh\nexec {emulator} '{}' \"$@\"\n",
            program.display()
        );
        std::fs::write(&script, text)
            .and_then(|()| std::fs::set_permissions(&script, PermissionsExt::from_mode(0o755)))
            .map_err(Error::io(script.display()))?;
    }
    Ok(())
}

fn macos() -> Result<()> {
    const TARGET: &str = "aarch64-apple-darwin";
    provide_target(TARGET)?;
    let zig = tools::ZIG.provide()?;
    run_visible(
        cargo()
            // With this profile, cargo checks the unit tests of each library too.
            .args(["check", "--profile", "test", "--lib", "--keep-going"])
            .args(["--locked", "--features", FEATURES, "--target", TARGET])
            .args(WORKSPACE)
            .args(quick_tier::exclusions().chain(quick_tier::targets()))
            .env("CC_aarch64_apple_darwin", root().join("xtask/zig-cc"))
            .env("AR_aarch64_apple_darwin", format!("{} ar", zig.display()))
            .env("ZIG", zig)
            // Build scripts would otherwise ask Xcode for this path.
            .env("SDKROOT", "/"),
    )
}
