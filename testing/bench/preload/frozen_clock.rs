//! A library for `LD_PRELOAD` that stops the time of a process, once the file named by `FERRITE_FREEZE_FILE` exists.
//!
//! No timer fires from then on, so the work of a request does not depend on the speed of the machine. `counts` compiles this file alone,
//! which is why it uses no crate.
#![cfg(all(target_os = "linux", target_pointer_width = "64"))]

use std::ffi::{CStr, c_char, c_int, c_long, c_void};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicPtr};

const RTLD_NEXT: isize = -1;
const SYS_FUTEX: c_long = if cfg!(target_arch = "x86_64") {
    202
} else {
    98
};
/// `FUTEX_WAIT` and `FUTEX_WAIT_BITSET`, whose fourth argument is a time limit.
const FUTEX_WAITS: [c_long; 2] = [0, 9];
const NANOS: i64 = 1_000_000_000;

static IS_FROZEN: AtomicBool = AtomicBool::new(false);
/// The last readings of the wall clock and of the monotonic one, in nanoseconds.
static READINGS: [AtomicI64; 2] = [const { AtomicI64::new(0) }; 2];

// SAFETY: these are the signatures of the C library.
unsafe extern "C" {
    fn dlsym(handle: isize, name: *const c_char) -> *mut c_void;
    fn getenv(name: *const c_char) -> *const c_char;
    fn access(path: *const c_char, mode: c_int) -> c_int;
}

/// Calls the function of the C library that this library hides.
macro_rules! call_hidden {
    ($name:literal($($argument:expr),*) as $signature:ty) => {{
        static ADDRESS: AtomicPtr<c_void> = AtomicPtr::new(std::ptr::null_mut());
        if ADDRESS.load(Relaxed).is_null() {
            ADDRESS.store(dlsym(RTLD_NEXT, CStr::as_ptr($name)), Relaxed);
        }
        std::mem::transmute::<*mut c_void, $signature>(ADDRESS.load(Relaxed))($($argument),*)
    }};
}

/// # Safety
/// As for the function of the C library.
#[unsafe(no_mangle)]
unsafe extern "C" fn clock_gettime(clock: c_int, time: &mut [i64; 2]) -> c_int {
    let reading = READINGS.get(clock as usize);
    if let Some(nanos) = reading
        .filter(|_| IS_FROZEN.load(Relaxed))
        .map(|it| it.load(Relaxed))
    {
        *time = [nanos / NANOS, nanos % NANOS];
        return 0;
    }
    // SAFETY: both strings end with a zero, and the signature is that of the C library: a `timespec` is two 64-bit numbers.
    let result = unsafe {
        let file = getenv(c"FERRITE_FREEZE_FILE".as_ptr());
        IS_FROZEN.fetch_or(!file.is_null() && access(file, 0) == 0, Relaxed);
        call_hidden!(
            c"clock_gettime"(clock, time) as unsafe extern "C" fn(c_int, *mut [i64; 2]) -> c_int
        )
    };
    if let Some(reading) = reading {
        reading.fetch_max(time[0] * NANOS + time[1], Relaxed);
    }
    result
}

/// # Safety
/// As for the function of the C library.
#[unsafe(no_mangle)]
unsafe extern "C" fn epoll_wait(
    epoll: c_int,
    events: *mut c_void,
    count: c_int,
    limit_ms: c_int,
) -> c_int {
    let limit_ms = if limit_ms > 0 && IS_FROZEN.load(Relaxed) {
        -1
    } else {
        limit_ms
    };
    // SAFETY: the signature is that of the C library, and the pointer is the caller's.
    type Signature = unsafe extern "C" fn(c_int, *mut c_void, c_int, c_int) -> c_int;
    unsafe { call_hidden!(c"epoll_wait"(epoll, events, count, limit_ms) as Signature) }
}

/// # Safety
/// As for the function of the C library.
#[unsafe(no_mangle)]
unsafe extern "C" fn syscall(
    number: c_long,
    a: c_long,
    b: c_long,
    c: c_long,
    d: c_long,
    e: c_long,
    f: c_long,
) -> c_long {
    let is_wait = number == SYS_FUTEX && FUTEX_WAITS.contains(&(b & 0x7f));
    let d = if is_wait && IS_FROZEN.load(Relaxed) {
        0
    } else {
        d
    };
    // SAFETY: Linux passes variadic integers like fixed ones. The arguments are the caller's, and a null time limit means none.
    type Signature = unsafe extern "C" fn(c_long, ...) -> c_long;
    unsafe { call_hidden!(c"syscall"(number, a, b, c, d, e, f) as Signature) }
}
