//! Fetches a member's `/metrics`.

use std::time::Duration;

use ferrite_diagnosis::Report;
use ferrite_tls::ClientTls;

use crate::ConnectError;
use crate::http1::Http1;

/// The path of the page.
pub const PATH: &str = "/metrics";
/// Time limit for a page that only adds to other answers.
const REPORT_LIMIT: Duration = Duration::from_secs(1);

/// Fetches the page at an endpoint, whatever its status.
///
/// # Errors
/// No whole response arrived in time.
pub async fn page(http: Http1<'_>, endpoint: &str) -> Result<String, ConnectError> {
    let response = http.get(endpoint, PATH).await?;
    Ok(String::from_utf8_lossy(response.body()).into_owned())
}

/// Fetches what an endpoint tells for a diagnosis. `tls` is the configuration for HTTP/1.
pub async fn report(endpoint: &str, tls: Option<&ClientTls>) -> Option<Report> {
    let timeout = REPORT_LIMIT;
    Report::on(&page(Http1 { tls, timeout }, endpoint).await.ok()?)
}
