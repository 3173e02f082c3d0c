//! Writes JSON strings like Go's two JSON encoders.

/// Writes a quoted string. In etcd, streams pass through a second encoder, which also escapes characters with a
/// meaning in HTML.
pub fn write(out: &mut Vec<u8>, text: &str, for_html: bool) {
    if for_html {
        out.extend_from_slice(ferrite_go_text::json_string(text).as_bytes());
    } else {
        // Writing a string to a vector cannot fail.
        let _written = serde_json::to_writer(out, text);
    }
}
