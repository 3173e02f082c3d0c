//! Formats the durations and rates of `top`.

use std::time::Duration;

/// Formats a duration with two significant digits.
pub fn short(duration: Duration) -> String {
    let micros = duration.as_micros();
    if micros < 1000 {
        format!("{micros}µs")
    } else if micros < 1_000_000 {
        format!("{:.1}ms", duration.as_secs_f64() * 1e3)
    } else {
        format!("{:.1}s", duration.as_secs_f64())
    }
}

/// Formats how long ago a Unix time was, in its largest unit.
pub fn ago(unix_seconds: u64, now: u64) -> String {
    match now.saturating_sub(unix_seconds) {
        seconds @ ..120 => format!("{seconds}s ago"),
        seconds @ ..7_200 => format!("{}m ago", seconds / 60),
        seconds @ ..172_800 => format!("{}h ago", seconds / 3_600),
        seconds => format!("{}d ago", seconds / 86_400),
    }
}
