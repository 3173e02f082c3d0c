//! Connects to a running cluster with the settings from flags and from the environment variables of `etcdctl`.

use std::time::Duration;

use ferrite_cli::arguments;
use ferrite_cli::environment::variable;
use ferrite_cli::flags::ParsedFlags;
use ferrite_client::{Client, describe};

use crate::error::{BAD_ARGS, ERROR, Failure};
use crate::flags::{CONNECTION, ENDPOINTS};
use crate::takeover::client_config;

/// Time limit for a call. It is long enough for an election.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// Sets missing flags from `ETCDCTL_ENDPOINTS`, `ETCDCTL_CACERT` and the other variables of `etcdctl`.
///
/// # Errors
/// A value is invalid.
fn with_variables(values: &ParsedFlags) -> Result<ParsedFlags, Failure> {
    let mut values = values.clone();
    for flag in &CONNECTION {
        let name = arguments::variable("ETCDCTL_", flag.name);
        let Some(value) = variable(&name).filter(|value| !value.is_empty()) else {
            continue;
        };
        if !values.changed(flag.name) {
            let set = values.set(flag, &value);
            set.map_err(|error| Failure::new(BAD_ARGS, format!("{name}: {error}")))?;
        }
    }
    Ok(values)
}

/// Creates a client. If the flags have a user, the client logs in.
///
/// # Errors
/// A flag is invalid, or the cluster rejects the user.
pub async fn client(values: &ParsedFlags) -> Result<Client, Failure> {
    let values = &with_variables(values)?;
    let mut config = client_config(values, CALL_TIMEOUT)?;
    // `undo` writes values of any size that the cluster has accepted before.
    config.max_send_bytes = usize::MAX;
    let client = Client::new(config).map_err(|error| Failure::new(BAD_ARGS, error.to_string()))?;
    let user = values.text("user");
    if !user.is_empty() {
        let password = variable("ETCDCTL_PASSWORD");
        let (name, password) = match (user.split_once(':'), &password) {
            (Some(pair), _) => pair,
            (None, Some(password)) => (&user[..], &password[..]),
            (None, None) => {
                return Err(Failure::new(BAD_ARGS, "--user must be name:password"));
            }
        };
        let login = client.login(name, password).await;
        login.map_err(|status| Failure::new(ERROR, format!("login: {}", describe(&status))))?;
    }
    Ok(client)
}

/// Creates a client from the variables alone. A given endpoint replaces `ETCDCTL_ENDPOINTS`.
///
/// # Errors
/// The same as for [`client`].
pub async fn client_at(endpoint: Option<&str>) -> Result<Client, Failure> {
    let mut values = ParsedFlags::new(CONNECTION.iter().collect());
    if let Some(endpoint) = endpoint {
        values
            .set(&ENDPOINTS, endpoint)
            .map_err(|error| Failure::new(BAD_ARGS, error.to_string()))?;
    }
    client(&values).await
}
