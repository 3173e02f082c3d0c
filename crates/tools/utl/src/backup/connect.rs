//! Connects to a running cluster with the settings from flags and from the environment variables of `etcdctl`.

use std::time::Duration;

use ferrite_cli::arguments;
use ferrite_cli::environment::variable;
use ferrite_cli::flags::{ParsedFlags, Value};
use ferrite_client::flags::GLOBAL;
use ferrite_client::{Client, contexts, describe};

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

/// Returns the flags of `etcdctl` with these values, and with those of the context that `--context` or its variable names.
///
/// The current context of `etcdctl` is not used. A backup that runs for months must not follow it to another cluster.
fn with_context(values: &ParsedFlags) -> Result<ParsedFlags, Failure> {
    let bad = |message: String| Failure::new(BAD_ARGS, message);
    let mut all = ParsedFlags::new(GLOBAL.iter().collect());
    let name = match values.changed("context") {
        true => values.text("context"),
        false => variable("ETCDCTL_CONTEXT").unwrap_or_default(),
    };
    for flag in &GLOBAL {
        let text = match values.get(flag.name) {
            _ if flag.name == "context" => name.clone(),
            _ if !values.changed(flag.name) || flag.name == "write-out" => continue,
            Some(Value::List(list)) => list.join(","),
            Some(value) => value.to_string(),
            None => continue,
        };
        all.set(flag, &text).map_err(bad)?;
    }
    contexts::apply(&mut all).map_err(|error| bad(error.to_string()))?;
    if !all.text("discovery-srv").is_empty() {
        let text = format!("context {name:?} finds its members in DNS; add --endpoints");
        return Err(bad(text));
    }
    Ok(all)
}

/// Creates a client. If the flags have a user, the client logs in.
///
/// # Errors
/// A flag is invalid, or the cluster rejects the user.
pub async fn client(values: &ParsedFlags) -> Result<Client, Failure> {
    let values = &with_context(&with_variables(values)?)?;
    let mut config = client_config(values, CALL_TIMEOUT)?;
    // `undo` writes values of any size that the cluster has accepted before.
    config.max_send_bytes = usize::MAX;
    config.token = Some(values.text("auth-jwt-token"))
        .filter(|it| !it.is_empty())
        .map(Into::into);
    let client = Client::new(config).map_err(|error| Failure::new(BAD_ARGS, error.to_string()))?;
    let user = values.text("user");
    if !user.is_empty() {
        let stored = Some(values.text("password")).filter(|it| !it.is_empty());
        let password = variable("ETCDCTL_PASSWORD").or(stored);
        let (name, password) = match (user.split_once(':'), &password) {
            (Some(pair), _) => pair,
            (None, Some(password)) => (&user[..], &password[..]),
            (None, None) => {
                return Err(Failure::new(
                    BAD_ARGS,
                    "--user must be name:password, also in a context; or set ETCDCTL_PASSWORD",
                ));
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
