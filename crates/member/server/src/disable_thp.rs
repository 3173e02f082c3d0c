//! Disables huge pages before `main`, because the allocator takes its first memory earlier, and in huge pages if they
//! are enabled. Two of them would be a third of the memory of an idle member ([`ferrite_process::memory`]).

/// Runs before the allocator is initialized. Priorities up to 100 are reserved for the system, and no code of this
/// program has run yet.
// SAFETY: the section is a list of functions without arguments and results. Each is called once, on the only thread.
// This entry is such a function. It makes one system call and does not need Rust's runtime.
#[used]
#[cfg_attr(target_os = "linux", unsafe(link_section = ".init_array.00099"))]
static DISABLE_THP: extern "C" fn() = {
    extern "C" fn small() {
        ferrite_os::allow_huge_pages(false);
    }
    small
};
