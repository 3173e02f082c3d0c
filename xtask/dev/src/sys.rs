//! System calls that the standard library does not provide, and all `unsafe` code of this crate.
//!
//! This module handles signals, and makes sure that no child process outlives this program. Each `unsafe` block
//! explains why it is sound.

use std::io;
use std::os::unix::process::CommandExt;
use std::process::Command;

pub use libc::{SIGCONT, SIGHUP, SIGINT, SIGKILL, SIGTERM};

/// Prepares a command for a child process. The child starts without blocked signals: it would otherwise inherit the
/// mask of [`on_signals`], and a member would never receive SIGTERM. It ends with the thread that spawns it.
pub fn prepare_child(command: &mut Command) {
    ferrite_launch::kill_with_parent(command);
    let hook = move || {
        // SAFETY: `none` is plain data that sigemptyset initialises before pthread_sigmask reads it through a valid
        // pointer; the old mask is not asked for. Both are async-signal-safe, as code between fork and exec of a
        // threaded process must be.
        let answer = unsafe {
            let mut none = std::mem::zeroed::<libc::sigset_t>();
            libc::sigemptyset(&mut none);
            libc::pthread_sigmask(libc::SIG_SETMASK, &none, std::ptr::null_mut())
        };
        if answer != 0 {
            return Err(io::Error::from_raw_os_error(answer));
        }
        Ok(())
    };
    // SAFETY: the hook runs in the forked child before exec. It only makes the calls above;
    // creating an `io::Error` from a number does not allocate.
    unsafe {
        command.pre_exec(hook);
    }
}

/// Handles SIGINT, SIGTERM, SIGHUP and SIGCONT in `on_signal`, which runs on its own thread and may therefore lock
/// and print. Call this once from `main`, before any other thread starts, because threads inherit the signal mask.
/// Child processes would too: see [`prepare_child`].
///
/// # Errors
/// The mask cannot be set, or the thread cannot be started.
pub fn on_signals(on_signal: impl Fn(i32) + Send + 'static) -> io::Result<()> {
    // SAFETY: `set` is plain data that sigemptyset initialises before anything reads it; sigaddset and
    // pthread_sigmask get valid pointers to it and a null old-mask pointer, which is allowed.
    let set = unsafe {
        let mut set = std::mem::zeroed::<libc::sigset_t>();
        libc::sigemptyset(&mut set);
        for signal in [SIGINT, SIGTERM, SIGHUP, SIGCONT] {
            libc::sigaddset(&mut set, signal);
        }
        let answer = libc::pthread_sigmask(libc::SIG_BLOCK, &set, std::ptr::null_mut());
        if answer != 0 {
            return Err(io::Error::from_raw_os_error(answer));
        }
        set
    };
    std::thread::Builder::new()
        .name("signals".to_owned())
        .spawn(move || {
            loop {
                let mut signal = 0;
                // SAFETY: both pointers are to live, initialised locals; the signals of `set` are blocked
                // in this thread too, as sigwait asks.
                if unsafe { libc::sigwait(&set, &mut signal) } == 0 {
                    on_signal(signal);
                }
            }
        })?;
    Ok(())
}

/// Whether this process runs as root.
pub fn is_root() -> bool {
    // SAFETY: geteuid takes nothing and cannot fail.
    unsafe { libc::geteuid() == 0 }
}
