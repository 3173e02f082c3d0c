//! The HTTP client of a bucket, with its time limits and retries.

use std::time::Duration;

use async_trait::async_trait;
use http::Method;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
    ReqwestConnector,
};
use object_store::{BackoffConfig, ClientOptions, RetryConfig};

use super::listing;

/// Default time limit for a request with its content. Two parts at once then need 2.3 Mbit/s.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
/// Time limit for the name lookup and the handshakes. Each name server that is down takes 5 seconds of it.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(15);
/// Time limit for joining the parts of an upload, which can take a server several minutes.
const COMPLETION_TIMEOUT: Duration = Duration::from_secs(600);
/// Longest pause before each of the ten retries of a request.
const PAUSE_MAX: Duration = Duration::from_secs(2);

/// The retries for requests with this time limit. A request that hangs is sent three times.
pub fn retries(timeout: Duration) -> RetryConfig {
    RetryConfig {
        // This time counts from the start of the first attempt.
        retry_timeout: timeout.saturating_mul(3),
        backoff: BackoffConfig {
            max_backoff: PAUSE_MAX,
            ..BackoffConfig::default()
        },
        ..RetryConfig::default()
    }
}

/// Connects like the default connector, filters the listings, and waits longer for the completion of an upload.
#[derive(Debug)]
pub struct Connector;

impl HttpConnector for Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(Service {
            client: ReqwestConnector::default().connect(options)?,
            completion: options.clone().with_timeout(COMPLETION_TIMEOUT),
        }))
    }
}

#[derive(Debug)]
struct Service {
    client: HttpClient,
    /// The options of the client that completes an upload.
    completion: ClientOptions,
}

#[async_trait]
impl HttpService for Service {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        if !is_completion(&request) {
            return listing::execute(&self.client, request).await;
        }
        let client = ReqwestConnector::default().connect(&self.completion);
        let client = client.map_err(|error| HttpError::new(HttpErrorKind::Unknown, error))?;
        client.execute(request).await
    }
}

/// Whether a request completes an upload in parts: the first form is that of S3 and Google, the second that of Azure.
fn is_completion(request: &HttpRequest) -> bool {
    let mut parameters = request.uri().query().unwrap_or_default().split('&');
    let is_post = request.method() == Method::POST;
    parameters.any(|one| is_post && one.starts_with("uploadId=") || one == "comp=blocklist")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_is_repeated_after_two_timeouts() {
        assert!(retries(REQUEST_TIMEOUT).retry_timeout > (REQUEST_TIMEOUT + PAUSE_MAX) * 2);
    }
}
