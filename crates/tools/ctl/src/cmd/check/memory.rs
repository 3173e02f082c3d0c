//! Reads a member's memory usage from its `/metrics`.

use std::time::Duration;

use ferrite_client::http1::Http1;
use ferrite_client::metrics;
use ferrite_client::tls::ClientTls;

const METRIC: &str = "process_resident_memory_bytes";

/// Returns the resident memory of the member at an endpoint, in bytes.
///
/// # Errors
/// A one-line description of the failure for the user.
pub async fn resident_bytes(endpoint: &str, tls: Option<&ClientTls>) -> Result<f64, String> {
    let timeout = Duration::from_secs(10);
    let page = metrics::page(Http1 { tls, timeout }, endpoint).await;
    find(&page.map_err(|error| format!("fetch error: {error}"))?)
}

fn find(page: &str) -> Result<f64, String> {
    let value = page
        .lines()
        .find_map(|line| line.strip_prefix(METRIC))
        .map(str::trim)
        .filter(|value| !value.is_empty())
        .ok_or_else(|| format!("could not find: {METRIC}"))?;
    value
        .parse()
        .map_err(|_| format!("parse error: {value:?} is no number"))
}

#[cfg(test)]
mod tests {
    use super::find;

    #[test]
    fn resident_memory_is_found_on_a_metrics_page() {
        let page = "# HELP process_resident_memory_bytes Resident memory\n\
                    process_open_fds 7\nprocess_resident_memory_bytes 2.5e+07\n";
        assert_eq!(find(page), Ok(2.5e7));
        assert!(find("x 1\n").is_err());
        assert!(find("process_resident_memory_bytes many\n").is_err());
    }
}
