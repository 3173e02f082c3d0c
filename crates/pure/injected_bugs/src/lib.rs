//! Bugs that are injected into production code on purpose, so that the simulator can show that it finds them.
//!
//! `injected_bug!("name")` stands where the bug would be. Without the feature `on` it is the constant `false`, and the compiler
//! removes the code behind it. With the feature, only threads that called [`enable`] have the bug. A release build of `etcd` with
//! the feature does not compile.
//!
//! `rare_branch!("name")` stands in a branch that only a rare order of events reaches, so that the simulator can show that it gets there.

/// Whether this build can inject bugs.
pub const ON: bool = cfg!(feature = "on");

/// True if the bug of this name is enabled on this thread.
#[macro_export]
macro_rules! injected_bug {
    ($name:literal) => {
        $crate::is_enabled($name)
    };
}

/// Counts that this branch was reached. It does nothing in programs that ship.
///
/// The simulator's tests read the names from the source, and fail if no seed reaches one of them.
#[macro_export]
macro_rules! rare_branch {
    ($name:literal) => {
        $crate::count_rare_branch($name)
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

    /// Does nothing in this build.
    #[inline(always)]
    pub const fn count_rare_branch(_name: &'static str) {}
}

#[cfg(feature = "on")]
mod enabled {
    use std::cell::{Cell, RefCell};
    use std::collections::BTreeMap;

    std::thread_local! {
        static ENABLED: Cell<Option<&'static str>> = const { Cell::new(None) };
        /// How often this thread has reached each rare branch.
        pub static RARE_BRANCHES: RefCell<BTreeMap<&'static str, u64>> = const { RefCell::new(BTreeMap::new()) };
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

    /// Counts a rare branch on this thread.
    pub fn count_rare_branch(name: &'static str) {
        RARE_BRANCHES.with_borrow_mut(|counts| *counts.entry(name).or_default() += 1);
    }
}

#[cfg(feature = "on")]
pub use enabled::RARE_BRANCHES;
pub use enabled::{count_rare_branch, enable, is_any_enabled, is_enabled};
