//! Parses logs and pages of metrics.

/// The lines of a log that are valid JSON.
pub fn json_lines(log: &str) -> impl DoubleEndedIterator<Item = serde_json::Value> {
    log.lines()
        .filter_map(|line| serde_json::from_str(line).ok())
}

/// The value of a sample on a page of metrics. `name` includes the labels.
pub fn sample_value(page: &str, name: &str) -> Option<f64> {
    page.lines()
        .find_map(|line| line.strip_prefix(name)?.trim().parse().ok())
}
