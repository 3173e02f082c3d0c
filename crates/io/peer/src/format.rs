//! Formats values for logs and responses as Go does.

use std::time::SystemTime;

use ferrite_proto::MemberId;
use ferrite_proto::raftpb::MessageType;

/// A member ID: lower-case hex without padding.
pub(crate) fn hex(id: impl std::fmt::LowerHex) -> String {
    format!("{id:x}")
}

/// Parses an ID in a path or header as Go does: hexadecimal digits only.
pub(crate) fn parse_hex(text: &str) -> Option<MemberId> {
    if text.is_empty() || !text.bytes().all(|b| b.is_ascii_hexdigit()) {
        return None;
    }
    u64::from_str_radix(text, 16).ok().map(MemberId)
}

/// The name of a message type.
pub(crate) fn type_name(msg_type: i32) -> &'static str {
    MessageType::try_from(msg_type).map_or("unknown", |t| t.as_str_name())
}

/// Wall time in RFC 3339, UTC, with nanoseconds and no trailing zeros.
pub(crate) fn rfc3339(now: SystemTime) -> String {
    let at = time::OffsetDateTime::from(now);
    let mut fraction = String::new();
    if at.nanosecond() != 0 {
        fraction = format!(".{:09}", at.nanosecond());
        fraction.truncate(fraction.trim_end_matches('0').len());
    }
    let (hour, minute, second) = at.time().as_hms();
    format!("{}T{hour:02}:{minute:02}:{second:02}{fraction}Z", at.date())
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, UNIX_EPOCH};

    use super::*;

    #[test]
    fn values_are_formatted_as_in_go() {
        let t = UNIX_EPOCH + Duration::new(1_709_210_096, 120_000_000);
        assert_eq!(rfc3339(t), "2024-02-29T12:34:56.12Z");
        assert_eq!(parse_hex("8e9E05"), Some(MemberId(0x8e9e05)));
        assert_eq!(parse_hex("+1"), None);
        assert_eq!(parse_hex(""), None);
    }
}
