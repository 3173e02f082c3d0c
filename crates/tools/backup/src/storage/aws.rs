//! Configures S3 from the variables and the profile that the AWS command line reads. A source of credentials that
//! `object_store` does not support is refused by name: it would silently use the role of the machine instead.
//!
//! `aws-config` cannot replace this module. It uses the role of the machine if the profile is missing or a file is
//! unreadable or in UTF-16. It keeps the line break after a key in a variable, and reads a profile only once.

use std::sync::Arc;

use object_store::aws::{AmazonS3Builder, AwsCredential};
use object_store::{Certificate, ClientOptions, StaticCredentialProvider};

use super::allowed;
use super::aws_endpoint::{self, ENDPOINTS, REGIONS, STYLE};
use super::credentials::{Provider, renewing};
use super::environment::{self, Environment, Invalid};
use super::profile::{self, Profile};

/// The settings of a profile with its access keys.
const KEYS: [&str; 3] = [
    "aws_access_key_id",
    "aws_secret_access_key",
    "aws_session_token",
];
const CHECKSUMS: &str = "AWS_REQUEST_CHECKSUM_CALCULATION";
/// Variables that give a pod or a task a role, each with the variable that it needs.
const ROLES: [(&str, Option<&str>); 3] = [
    ("AWS_WEB_IDENTITY_TOKEN_FILE", Some("AWS_ROLE_ARN")),
    ("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI", None),
    (
        "AWS_CONTAINER_CREDENTIALS_FULL_URI",
        Some("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE"),
    ),
];
/// Keys of a profile that select a source of credentials which is not supported.
const UNSUPPORTED: [&str; 5] = [
    "role_arn",
    "sso_session",
    "sso_start_url",
    "login_session",
    "credential_process",
];

/// Returns a builder with the settings of the environment and the profile, and whether uploads have checksums. Variables
/// take precedence.
pub fn builder(
    mut environment: Environment,
    mut options: ClientOptions,
    bucket: &str,
) -> Result<(AmazonS3Builder, bool), Invalid> {
    let variables = environment.clone();
    let profile = Profile::read(&environment)?;
    credentials(&mut environment, &profile)?;
    aws_endpoint::choose_sts(&mut environment, |key| profile.get(key))?;
    let settings: [(&[&str], &[&str]); 5] = [
        (&[STYLE], &["s3.addressing_style"]),
        (&ENDPOINTS, &["endpoint_url", "s3.endpoint_url"]),
        (&REGIONS, &["region"]),
        (&["AWS_CA_BUNDLE"], &["ca_bundle"]),
        (&[CHECKSUMS], &["request_checksum_calculation"]),
    ];
    for (variables, keys) in settings {
        if environment.first(variables).is_none() {
            take(&mut environment, &profile, keys)?;
        }
    }
    environment.alias("AWS_METADATA_ENDPOINT", "AWS_EC2_METADATA_SERVICE_ENDPOINT")?;
    if let Some(path) = environment.get("AWS_CA_BUNDLE") {
        for certificate in certificates(path)? {
            options = options.with_root_certificate(certificate);
        }
    }
    // An endpoint with `http://` is an explicit choice. `object_store` would also require a separate setting.
    let is_plain = environment
        .first(&ENDPOINTS)
        .is_some_and(environment::is_plain_http);
    aws_endpoint::choose(&mut environment, bucket)?;
    let mut builder = AmazonS3Builder::new()
        .with_client_options(options.with_allow_http(is_plain))
        // Files are deleted one at a time, and not every server has the request for many.
        .with_disable_bulk_delete(true);
    for (key, value) in allowed::AWS.settings(&environment)? {
        builder = builder.with_config(key, value);
    }
    if let (None, Some(first)) = (
        variables.get("AWS_ACCESS_KEY_ID"),
        access_keys(&environment),
    ) {
        let files = profile::files(&variables).into_iter().flatten().collect();
        builder = builder.with_credentials(renewing(files, first, move || {
            let mut renewed = variables.clone();
            take(&mut renewed, &Profile::read(&variables).ok()?, &KEYS).ok()?;
            access_keys(&renewed)
        }));
    }
    // A bucket with Object Lock refuses an upload without a checksum.
    Ok((
        builder.with_bucket_name(bucket),
        !environment.is(CHECKSUMS, "when_required"),
    ))
}

fn access_keys(environment: &Environment) -> Option<Provider<AwsCredential>> {
    let value = |name| environment.get(name).map(str::to_owned);
    Some(Arc::new(StaticCredentialProvider::new(AwsCredential {
        key_id: value("AWS_ACCESS_KEY_ID")?,
        secret_key: value("AWS_SECRET_ACCESS_KEY")?,
        token: value("AWS_SESSION_TOKEN"),
    })))
}

/// Copies settings of the profile to their variables. A later setting replaces an earlier one.
fn take(environment: &mut Environment, profile: &Profile, keys: &[&str]) -> Result<(), Invalid> {
    if let Some(key) = keys.iter().find(|key| profile.is_malformed(key)) {
        return Err(Invalid(format!(
            "{key} of the profile {:?} has no = before its value",
            profile.name
        )));
    }
    for (key, value) in keys.iter().filter_map(|key| Some((key, profile.get(key)?))) {
        let name = key.trim_start_matches("s3.").trim_start_matches("aws_");
        let variable = format!("AWS_{}", name.to_ascii_uppercase());
        environment::check(&variable, value).map_err(|reason| {
            Invalid(format!("{key} of the profile {:?}: {reason}", profile.name))
        })?;
        environment.set(&variable, value);
    }
    Ok(())
}

/// Sets the variables of the credentials that the AWS command line would use.
fn credentials(environment: &mut Environment, profile: &Profile) -> Result<(), Invalid> {
    let has_keys = environment.get("AWS_ACCESS_KEY_ID").is_some();
    // With this setting, the keys in the variables only serve to assume the role of the profile.
    if has_keys && profile.get("credential_source") != Some("Environment") {
        return Ok(());
    }
    if let Some(variable) = profile.variable.filter(|_| profile.is_empty()) {
        return Err(Invalid(format!(
            "{variable} is {:?}, and neither the credentials file nor the config file has this profile",
            profile.name
        )));
    }
    let has_role = ROLES
        .iter()
        .any(|(name, _)| environment.get(name).is_some());
    if profile.get("web_identity_token_file").is_some() {
        let keys = ["web_identity_token_file", "role_arn", "role_session_name"];
        take(environment, profile, &keys)?;
    } else {
        refuse_unsupported(profile)?;
        if profile.variable.is_some() || !has_role {
            take(environment, profile, &KEYS)?;
        }
    }
    if environment.get("AWS_ACCESS_KEY_ID").is_some()
        || environment.is("AWS_SKIP_SIGNATURE", "true")
    {
        return Ok(());
    }
    match ROLES.iter().find(|(name, _)| environment.get(name).is_some()) {
        Some((name, Some(needed))) if environment.get(needed).is_none() => Err(Invalid(format!(
            "{name} is supported only together with {needed}"
        ))),
        None if environment.is("AWS_EC2_METADATA_DISABLED", "true") => Err(Invalid(
            "no credentials: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or AWS_PROFILE; AWS_EC2_METADATA_DISABLED excludes the role of the machine".to_owned(),
        )),
        _ => Ok(()),
    }
}

fn refuse_unsupported(profile: &Profile) -> Result<(), Invalid> {
    // Keys in a profile take precedence over its `credential_process`, but not over a role or a login.
    let has_keys = profile.get("aws_access_key_id").is_some();
    let is_used =
        |key: &&str| profile.get(key).is_some() && !(has_keys && *key == "credential_process");
    match UNSUPPORTED.into_iter().find(is_used) {
        Some(key) => Err(Invalid(format!(
            "the profile {name:?} gets its credentials by {key}, which is not supported: use access keys or the role of the machine or pod; for one command, `aws configure export-credentials --profile {name} --format env` prints keys",
            name = profile.name
        ))),
        None => Ok(()),
    }
}

/// Reads the CAs of `AWS_CA_BUNDLE`.
fn certificates(path: &str) -> Result<Vec<Certificate>, Invalid> {
    let invalid =
        |reason: &dyn std::fmt::Display| Invalid(format!("AWS_CA_BUNDLE {path}: {reason}"));
    let pem = std::fs::read(path).map_err(|error| invalid(&error))?;
    let pem = pem.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&pem);
    match Certificate::from_pem_bundle(pem) {
        Ok(certificates) if !certificates.is_empty() => Ok(certificates),
        _ => Err(invalid(&"the file must contain certificates in PEM format")),
    }
}
