//! Decides when the allocator returns free memory to the system.

use std::ffi::c_long;
use std::time::Duration;

use libmimalloc_sys as sys;

/// Interval in milliseconds at which the allocator returns all free memory to the system. The next use of that memory causes
/// page faults. For a large request, they take milliseconds and delay the requests behind it. With mimalloc's default of one
/// second, a member that receives large requests has these faults all the time.
const PURGE_DELAY_MS: c_long = 10_000;

/// A process with less memory than this keeps mimalloc's default, so that free memory does not bring it closer to its limit.
const LONG_DELAY_MIN_BYTES: u64 = 1 << 30;

/// The delay for a process with less than [`SHORT_DELAY_BELOW_BYTES`]. In one second, a flood of large writes leaves about 30 MiB of
/// free memory, which such a limit has no room for.
const SHORT_DELAY_MS: c_long = 100;
const SHORT_DELAY_BELOW_BYTES: u64 = 256 << 20;

/// Interval at which an idle process checks whether free memory is due to be returned.
const PURGE_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// The options with which all free memory is returned after the purge delay. By default, mimalloc waits four times that long, and
/// keeps every free range that is smaller than a huge page.
const PURGE_OPTIONS: [(sys::mi_option_t, c_long); 2] = [
    (sys::mi_option_arena_purge_mult, 1),
    (sys::mi_option_allow_thp, 1),
];

/// Sets how long free memory stays in a process that may use `usable_bytes`. The variable `MIMALLOC_PURGE_DELAY` takes precedence.
///
/// # Safety
/// The process must have no other thread, because the allocator reads its options without a lock.
pub unsafe fn set_purge_delay(usable_bytes: Option<u64>) {
    let delay = purge_delay_ms(usable_bytes).map(|ms| (sys::mi_option_purge_delay, ms));
    for (option, value) in PURGE_OPTIONS.into_iter().chain(delay) {
        // SAFETY: the call takes no pointers, and the caller guarantees that no other thread reads the option.
        unsafe { sys::mi_option_set_default(option, value) }
    }
}

/// The delay that replaces mimalloc's default, if the process has much or little memory.
fn purge_delay_ms(usable_bytes: Option<u64>) -> Option<c_long> {
    match usable_bytes? {
        ..SHORT_DELAY_BELOW_BYTES => Some(SHORT_DELAY_MS),
        LONG_DELAY_MIN_BYTES.. => Some(PURGE_DELAY_MS),
        _ => None,
    }
}

/// Returns free memory to the system whenever the purge delay has passed. The allocator checks that delay only when the process
/// allocates or frees memory, so an idle member could keep the buffers of its last requests.
pub async fn purge_regularly() {
    loop {
        tokio::time::sleep(PURGE_CHECK_INTERVAL).await;
        collect(false);
    }
}

/// Returns all free memory to the system at once.
pub fn purge() {
    collect(true);
}

fn collect(ignores_delay: bool) {
    // SAFETY: the call takes no pointers, may come from any thread, and only releases memory that has been freed.
    unsafe { sys::mi_collect(ignores_delay) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_below_one_gibibyte_keeps_the_short_purge_delay() {
        assert_eq!(purge_delay_ms(None), None);
        assert_eq!(purge_delay_ms(Some(128 << 20)), Some(100));
        assert_eq!(purge_delay_ms(Some((1 << 30) - 1)), None);
        assert_eq!(purge_delay_ms(Some(1 << 30)), Some(10_000));
    }

    #[test]
    fn the_default_purge_delay_is_one_second() {
        // SAFETY: the call takes no pointers, and no test sets an option.
        assert_eq!(
            unsafe { sys::mi_option_get(sys::mi_option_purge_delay) },
            1_000
        );
    }
}
