//! The offset of local time from UTC.

use std::time::{SystemTime, UNIX_EPOCH};

/// Returns how many seconds local time is ahead of UTC at that moment; 0 if unknown.
pub fn local_offset_seconds(at: SystemTime) -> i64 {
    let since = at.duration_since(UNIX_EPOCH).unwrap_or_default();
    let Ok(seconds) = libc::time_t::try_from(since.as_secs()) else {
        return 0;
    };
    let mut broken = std::mem::MaybeUninit::<libc::tm>::zeroed();
    // SAFETY: both pointers are valid for the call, and localtime_r only writes to the second one, a structure for
    // which all zeroes is a valid value. It may read TZ from the environment, which this program never changes.
    let filled = unsafe { libc::localtime_r(&raw const seconds, broken.as_mut_ptr()) };
    if filled.is_null() {
        return 0;
    }
    // SAFETY: the structure was zeroed, which is valid for `tm`, and then filled in by a successful call.
    unsafe { broken.assume_init() }.tm_gmtoff
}
