//! The variables that `object_store` gets. A variable for any other of its settings is refused by name, so that a new
//! release of the library cannot change where or how a backup is stored.

use std::str::FromStr;

use super::environment::{Environment, Invalid, check};

/// The settings of one provider, by the names of their variables without the prefix. The library's other spellings of
/// these names count too.
pub struct Allowed {
    prefix: &'static str,
    /// The settings that are passed on, beside `CONNECTION`.
    passed: &'static [&'static str],
    /// The settings that are neither passed on nor refused. Ferrite reads `TIMEOUT` itself, and the location names the bucket.
    skipped: &'static [&'static str],
}

/// The settings that are passed on for every provider.
const CONNECTION: [&str; 6] = [
    "ALLOW_HTTP",
    "CONNECT_TIMEOUT",
    "PROXY_CA_CERTIFICATE",
    "PROXY_EXCLUDES",
    "PROXY_URL",
    "SKIP_SIGNATURE",
];

pub const AWS: Allowed = Allowed {
    prefix: "AWS_",
    passed: &[
        "ACCESS_KEY_ID",
        "CONTAINER_AUTHORIZATION_TOKEN_FILE",
        "CONTAINER_CREDENTIALS_FULL_URI",
        "CONTAINER_CREDENTIALS_RELATIVE_URI",
        "DEFAULT_REGION",
        "ENDPOINT_URL",
        "ENDPOINT_URL_S3",
        "ENDPOINT_URL_STS",
        "IMDSV1_FALLBACK",
        "METADATA_ENDPOINT",
        "REGION",
        "REQUEST_PAYER",
        "ROLE_ARN",
        "ROLE_SESSION_NAME",
        "S3_EXPRESS",
        "SECRET_ACCESS_KEY",
        "SERVER_SIDE_ENCRYPTION",
        "SESSION_TOKEN",
        "SSE_BUCKET_KEY_ENABLED",
        "SSE_CUSTOMER_KEY_BASE64",
        "SSE_KMS_KEY_ID",
        "VIRTUAL_HOSTED_STYLE_REQUEST",
        "WEB_IDENTITY_TOKEN_FILE",
    ],
    // A dual-stack endpoint would move an existing backup to another host.
    skipped: &["BUCKET", "TIMEOUT", "USE_DUALSTACK_ENDPOINT"],
};

pub const GOOGLE: Allowed = Allowed {
    prefix: "GOOGLE_",
    passed: &[
        "APPLICATION_CREDENTIALS",
        "BASE_URL",
        "BEARER_TOKEN",
        "SERVICE_ACCOUNT",
        "SERVICE_ACCOUNT_KEY",
    ],
    skipped: &["BUCKET", "TIMEOUT"],
};

pub const AZURE: Allowed = Allowed {
    prefix: "AZURE_",
    passed: &[
        "AUTHORITY_HOST",
        "CLIENT_ID",
        "CLIENT_SECRET",
        "CREDENTIAL_TYPE",
        "FEDERATED_TOKEN_FILE",
        "MSI_ENDPOINT",
        "MSI_RESOURCE_ID",
        "OBJECT_ID",
        "STORAGE_ACCOUNT_KEY",
        "STORAGE_ACCOUNT_NAME",
        "STORAGE_ENCRYPTION_KEY",
        "STORAGE_ENDPOINT",
        "STORAGE_SAS_TOKEN",
        "STORAGE_TOKEN",
        "STORAGE_USE_EMULATOR",
        "TENANT_ID",
        "USE_AZURE_CLI",
    ],
    skipped: &["CONTAINER_NAME", "TIMEOUT"],
};

impl Allowed {
    /// Returns the checked settings in the environment. `K` is the library's type for the settings of this provider.
    pub fn settings<'a, K: FromStr + PartialEq>(
        &self,
        environment: &'a Environment,
    ) -> Result<Vec<(K, &'a str)>, Invalid> {
        let passed: Vec<K> = self.keys(&[self.passed, &CONNECTION].concat());
        let skipped: Vec<K> = self.keys(self.skipped);
        let mut settings = Vec::new();
        let variables = environment.variables();
        for (name, value) in variables.filter(|(name, _)| name.starts_with(self.prefix)) {
            let Some(key) = parse_key(name).filter(|key| !skipped.contains(key)) else {
                continue;
            };
            if !passed.contains(&key) {
                return Err(Invalid(format!(
                    "{name} is not supported: remove this variable"
                )));
            }
            check(name, value)?;
            settings.push((key, value));
        }
        Ok(settings)
    }

    fn keys<K: FromStr>(&self, names: &[&str]) -> Vec<K> {
        let key = |name: &&str| parse_key(&format!("{}{name}", self.prefix));
        names.iter().filter_map(key).collect()
    }
}

/// The library's setting for a variable, if it has one.
fn parse_key<K: FromStr>(variable: &str) -> Option<K> {
    variable.to_ascii_lowercase().parse().ok()
}

#[cfg(test)]
mod tests {
    use object_store::aws::AmazonS3ConfigKey;
    use object_store::azure::AzureConfigKey;
    use object_store::gcp::GoogleConfigKey;

    use super::*;

    const MANUAL: &str = include_str!("../../../../../docs/run/backup.md");

    /// How many settings the library gets for one variable, or the refusal.
    fn count<K: FromStr + PartialEq>(allowed: &Allowed, name: &str) -> Result<usize, String> {
        let mut environment = Environment::default();
        environment.set(&format!("{}{name}", allowed.prefix), "https://value");
        let settings = allowed.settings::<K>(&environment);
        settings.map(|all| all.len()).map_err(|error| error.0)
    }

    fn check_provider<K: FromStr + PartialEq>(allowed: &Allowed) {
        let prefix = allowed.prefix;
        for name in allowed.passed.iter().chain(&CONNECTION) {
            assert_eq!(count::<K>(allowed, name), Ok(1), "{prefix}{name}");
        }
        for name in allowed.skipped.iter().chain(&["OF_ANOTHER_PROGRAM"]) {
            assert_eq!(count::<K>(allowed, name), Ok(0), "{prefix}{name}");
        }
        for name in allowed.passed.iter().chain(allowed.skipped) {
            assert!(MANUAL.contains(&format!("`{prefix}{name}`")), "{name}");
        }
        let name = "ALLOW_INVALID_CERTIFICATES";
        let refusal = format!("{prefix}{name} is not supported: remove this variable");
        assert_eq!(count::<K>(allowed, name), Err(refusal));
    }

    #[test]
    fn a_setting_of_the_library_is_documented_or_refused() {
        check_provider::<AmazonS3ConfigKey>(&AWS);
        check_provider::<GoogleConfigKey>(&GOOGLE);
        check_provider::<AzureConfigKey>(&AZURE);
    }

    #[test]
    fn another_spelling_of_an_allowed_setting_is_passed_on() {
        assert_eq!(count::<AmazonS3ConfigKey>(&AWS, "ENDPOINT"), Ok(1));
        assert_eq!(count::<AzureConfigKey>(&AZURE, "STORAGE_ACCESS_KEY"), Ok(1));
    }

    #[test]
    fn a_timeout_without_a_unit_is_refused_by_name() {
        let mut environment = Environment::default();
        environment.set("AWS_CONNECT_TIMEOUT", "5");
        let refusal = AWS.settings::<AmazonS3ConfigKey>(&environment).err();
        assert_eq!(
            refusal.map(|error| error.0).as_deref(),
            Some("AWS_CONNECT_TIMEOUT needs a unit, as in 5s")
        );
    }

    #[test]
    fn the_variable_for_dual_stack_endpoints_is_ignored() {
        let name = "USE_DUALSTACK_ENDPOINT";
        assert_eq!(count::<AmazonS3ConfigKey>(&AWS, name), Ok(0));
    }
}
