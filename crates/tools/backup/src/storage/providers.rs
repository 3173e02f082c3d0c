//! Creates the client of a bucket for S3, Google Cloud Storage or Azure, with the settings in the environment.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use object_store::aws::{AmazonS3Builder, Checksum};
use object_store::azure::{AzureConfigKey, MicrosoftAzureBuilder};
use object_store::gcp::{GoogleCloudStorage, GoogleCloudStorageBuilder, GoogleConfigKey};
use object_store::{ClientOptions, Error as StoreError, ObjectStore};

use super::connector::{self, Connector};
use super::environment::{self, Environment, Invalid};
use super::{allowed, aws, credentials};
use crate::moment::parse_span;

/// The types of Google's credential files that `object_store` reads.
const GOOGLE_TYPES: [&str; 2] = ["service_account", "authorized_user"];
/// The file of `gcloud auth application-default login`, below the home directory.
const GOOGLE_LOGIN: &str = ".config/gcloud/application_default_credentials.json";

impl From<StoreError> for Invalid {
    fn from(error: StoreError) -> Self {
        Self(explain(&error))
    }
}

/// Creates the client, which does not connect yet. If it sends checksums, also returns the settings without them.
pub fn store(
    scheme: &str,
    bucket: &str,
) -> Result<(Arc<dyn ObjectStore>, Option<AmazonS3Builder>), Invalid> {
    let environment = Environment::read();
    // The HTTP client refuses to start with an empty store of the system, even for `http://`.
    let has_no_cas = rustls_native_certs::load_native_certs().certs.is_empty();
    let timeout = timeout(&environment, scheme)?;
    let retries = connector::retries(timeout);
    let options = ClientOptions::new()
        .with_timeout(timeout)
        .with_connect_timeout(connector::CONNECT_TIMEOUT)
        .with_no_system_certificates(has_no_cas);
    match scheme {
        "s3" => {
            let (builder, has_checksums) = aws::builder(environment, options, bucket)?;
            let builder = builder.with_http_connector(Connector).with_retry(retries);
            if !has_checksums {
                return Ok((Arc::new(builder.build()?), None));
            }
            let store = builder
                .clone()
                .with_checksum_algorithm(Checksum::SHA256)
                .build()?;
            Ok((Arc::new(store), Some(builder)))
        }
        "gs" => {
            let builder = google(environment, options)?.with_bucket_name(bucket);
            let builder = builder.with_http_connector(Connector).with_retry(retries);
            Ok((Arc::new(build_google(builder)?), None))
        }
        _ => {
            let builder = azure(environment, options)?.with_container_name(bucket);
            let builder = builder.with_http_connector(Connector).with_retry(retries);
            Ok((Arc::new(builder.build()?), None))
        }
    }
}

/// The time limit for a request to the provider of this scheme.
fn timeout(environment: &Environment, scheme: &str) -> Result<Duration, Invalid> {
    let variable = match scheme {
        "s3" => "AWS_TIMEOUT",
        "gs" => "GOOGLE_TIMEOUT",
        _ => "AZURE_TIMEOUT",
    };
    (environment.get(variable))
        .map_or(Ok(connector::REQUEST_TIMEOUT), parse_span)
        .map_err(|_| Invalid(format!("{variable} must be a duration such as 60s or 5m")))
}

/// Creates a client that follows the changes of its credential file, if it has one.
fn build_google(builder: GoogleCloudStorageBuilder) -> Result<GoogleCloudStorage, Invalid> {
    let named = |key| builder.get_config_value(&key).map(PathBuf::from);
    let file = named(GoogleConfigKey::ServiceAccount)
        .or_else(|| named(GoogleConfigKey::ApplicationCredentials))
        .or_else(|| Some(std::env::home_dir()?.join(GOOGLE_LOGIN)));
    let Some(file) = file.filter(|file| file.is_file()) else {
        return Ok(builder.build()?);
    };
    let first = builder.clone().build().map_err(|error| {
        let content = std::fs::read(&file).unwrap_or_default();
        let content: serde_json::Value = serde_json::from_slice(&content).unwrap_or_default();
        match content["type"].as_str() {
            Some(kind) if !GOOGLE_TYPES.contains(&kind) => Invalid(format!(
                "{} has credentials of the type {kind:?}, which is not supported: use the key file of a service account, or the service account of the machine",
                file.display()
            )),
            _ => error.into(),
        }
    })?;
    // With its path, a file that disappears is an error, and does not select the account of the machine.
    let settings = builder
        .clone()
        .with_application_credentials(file.to_string_lossy());
    let load = move || Some(Arc::clone(settings.clone().build().ok()?.credentials()));
    let renewing = credentials::renewing(vec![file], Arc::clone(first.credentials()), load);
    Ok(builder.with_credentials(renewing).build()?)
}

fn google(
    mut environment: Environment,
    options: ClientOptions,
) -> Result<GoogleCloudStorageBuilder, Invalid> {
    environment.alias("GOOGLE_SERVICE_ACCOUNT", "SERVICE_ACCOUNT")?;
    let options = options.with_allow_http(true);
    let mut builder = GoogleCloudStorageBuilder::new()
        .with_client_options(options)
        // Files are deleted one at a time, and not every server has the JSON API for many.
        .with_disable_bulk_delete(true);
    for (key, value) in allowed::GOOGLE.settings(&environment)? {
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
    for (key, value) in allowed::AZURE.settings(&environment)? {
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
    if text.contains("S3") && text.to_ascii_lowercase().contains("checksum") {
        text.push_str("; for a server that refuses checksums, set AWS_REQUEST_CHECKSUM_CALCULATION=when_required");
    }
    text
}
