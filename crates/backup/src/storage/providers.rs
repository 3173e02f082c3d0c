//! Creates the client of a bucket for S3, Google Cloud Storage or Azure, with the settings in the environment.

use std::sync::Arc;
use std::time::Duration;

use object_store::azure::{AzureConfigKey, MicrosoftAzureBuilder};
use object_store::gcp::{GoogleCloudStorageBuilder, GoogleConfigKey};
use object_store::{ClientOptions, Error as StoreError, ObjectStore, RetryConfig};

use super::aws;
use super::environment::{self, Environment, Invalid};
use super::listing::FilteringConnector;

/// Time limit for a request with its content. Two parts at once then need 2.3 Mbit/s.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
/// Time limit for a request and its retries. The caller then decides whether to repeat it.
const RETRY_TIMEOUT: Duration = Duration::from_secs(20);

/// Creates the client. It does not connect yet.
pub fn store(scheme: &str, bucket: &str) -> Result<Arc<dyn ObjectStore>, Invalid> {
    let environment = Environment::read();
    let retry = RetryConfig {
        retry_timeout: RETRY_TIMEOUT,
        ..RetryConfig::default()
    };
    // The HTTP client refuses to start with an empty store of the system, even for `http://`.
    let has_no_cas = rustls_native_certs::load_native_certs().certs.is_empty();
    let options = ClientOptions::new()
        .with_timeout(REQUEST_TIMEOUT)
        .with_no_system_certificates(has_no_cas);
    let built = match scheme {
        "s3" => aws::builder(environment, options)?
            .with_bucket_name(bucket)
            .with_http_connector(FilteringConnector)
            .with_retry(retry)
            .build()
            .map(|store| Arc::new(store) as Arc<dyn ObjectStore>),
        "gs" => google(environment, options)?
            .with_bucket_name(bucket)
            .with_http_connector(FilteringConnector)
            .with_retry(retry)
            .build()
            .map(|store| Arc::new(store) as Arc<dyn ObjectStore>),
        _ => azure(environment, options)?
            .with_container_name(bucket)
            .with_http_connector(FilteringConnector)
            .with_retry(retry)
            .build()
            .map(|store| Arc::new(store) as Arc<dyn ObjectStore>),
    };
    built.map_err(|error| Invalid(explain(&error)))
}

fn google(
    mut environment: Environment,
    options: ClientOptions,
) -> Result<GoogleCloudStorageBuilder, Invalid> {
    environment.alias("GOOGLE_SERVICE_ACCOUNT", "SERVICE_ACCOUNT")?;
    let options = options.with_allow_http(true);
    let mut builder = GoogleCloudStorageBuilder::new().with_client_options(options);
    for (key, value) in environment.settings::<GoogleConfigKey>("GOOGLE_")? {
        builder = builder.with_config(key, value);
    }
    Ok(builder)
}

fn azure(
    mut environment: Environment,
    options: ClientOptions,
) -> Result<MicrosoftAzureBuilder, Invalid> {
    environment.alias("AZURE_MSI_ENDPOINT", "IDENTITY_ENDPOINT")?;
    // `object_store` reads this variable itself.
    let emulator = "AZURITE_BLOB_STORAGE_URL";
    if let Some(url) = environment.get(emulator) {
        environment::check(emulator, url)?;
    }
    let endpoint = environment.first(&["AZURE_STORAGE_ENDPOINT", "AZURE_ENDPOINT"]);
    let options = options.with_allow_http(endpoint.is_some_and(environment::is_plain_http));
    let mut builder = MicrosoftAzureBuilder::new().with_client_options(options);
    for (key, value) in environment.settings::<AzureConfigKey>("AZURE_")? {
        builder = builder.with_config(key, value);
    }
    // The variables of `az storage`, for which `object_store` has other names.
    for (name, key) in [
        ("AZURE_STORAGE_ACCOUNT", AzureConfigKey::AccountName),
        ("AZURE_STORAGE_KEY", AzureConfigKey::AccessKey),
    ] {
        if let Some(value) = environment.get(name) {
            environment::check(name, value)?;
            builder = builder.with_config(key, value);
        }
    }
    let has_account = builder
        .get_config_value(&AzureConfigKey::AccountName)
        .is_some();
    if !has_account
        && environment.get("AZURE_STORAGE_CONNECTION_STRING").is_some()
        && environment.get("AZURE_STORAGE_USE_EMULATOR").is_none()
    {
        return Err(Invalid(
            "AZURE_STORAGE_CONNECTION_STRING is not supported: set AZURE_STORAGE_ACCOUNT and AZURE_STORAGE_KEY".to_owned(),
        ));
    }
    Ok(builder)
}

/// Returns the text of an error with its cause. The text alone is the same for all connections that fail.
pub fn explain(error: &StoreError) -> String {
    let mut text = error.to_string();
    let causes = std::iter::successors(Some(error as &dyn std::error::Error), |error| {
        error.source()
    });
    let cause = causes.last().map(ToString::to_string).unwrap_or_default();
    if !text.contains(&cause) {
        text = format!("{text}: {cause}");
    }
    if cause.contains("UnknownIssuer") {
        text.push_str("; the CA of the server is unknown: install the package ca-certificates, or name the CA's file in SSL_CERT_FILE or, for S3, in AWS_CA_BUNDLE");
    }
    text
}
