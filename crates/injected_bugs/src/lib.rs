//! Bugs that are injected into production code on purpose, so that the simulator can show that it finds them.
//!
//! `injected_bug!("name")` stands where the bug would be. Without the feature `on` it is the constant `false`, and the compiler
//! removes the code behind it. With the feature, only threads that called [`enable`] have the bug. A release build of `etcd` with
//! the feature does not compile.

/// Whether this build can inject bugs.
pub const ON: bool = cfg!(feature = "on");

/// True if the bug of this name is enabled on this thread.
#[macro_export]
macro_rules! injected_bug {
    ($name:literal) => {
        $crate::is_enabled($name)
    };
}

/// Ends the process unless an invariant holds, in every build. No request, message or file may be able to make it false.
///
/// It is not checked beside an injected bug, which the checkers of the simulator must find by themselves.
#[macro_export]
macro_rules! invariant {
    ($holds:expr, $($message:tt)+) => {
        assert!($crate::is_any_enabled() || $holds, "broken invariant: {}", format_args!($($message)+))
    };
}

#[cfg(not(feature = "on"))]
mod enabled {
    /// Always false in this build.
    #[inline(always)]
    pub const fn is_any_enabled() -> bool {
        false
    }

    /// Always false in this build.
    #[inline(always)]
    pub const fn is_enabled(_name: &str) -> bool {
        false
    }

    /// Does nothing in this build.
    pub fn enable(_name: Option<&'static str>) {}
}

#[cfg(feature = "on")]
mod enabled {
    use std::cell::Cell;

    std::thread_local! {
        static ENABLED: Cell<Option<&'static str>> = const { Cell::new(None) };
    }

    /// Whether this thread has this bug.
    #[inline]
    pub fn is_enabled(name: &str) -> bool {
        ENABLED.get().is_some_and(|enabled| enabled == name)
    }

    /// Whether this thread has any bug.
    #[inline]
    pub fn is_any_enabled() -> bool {
        ENABLED.get().is_some()
    }

    /// Enables a bug on this thread, or none.
    pub fn enable(name: Option<&'static str>) {
        ENABLED.set(name);
    }
}

pub use enabled::{enable, is_any_enabled, is_enabled};
