//! Turns the global flags into an output format and clients for the endpoints.

use std::sync::Arc;
use std::time::Duration;

use ferrite_cli::program::Invocation;
use ferrite_cli::secret::{self, Secret};
use ferrite_client::flags::tls_info;
use ferrite_client::tls::{ClientTls, TlsInfo};
use ferrite_client::{Client, Config, RetryPolicy, srv};
use tokio::sync::OnceCell;

use crate::console::{self, ClientLog};
use crate::exit::{self, Failure};
use crate::output::{OutputFormat, Printer};
use crate::{contexts, env, flags, prompt};
use ferrite_cli::flags::ParsedFlags;
use ferrite_cli::go_text;

/// The application protocol of gRPC in TLS.
const GRPC: &str = "h2";

/// The context of a running command.
pub struct Session {
    /// All parsed flags.
    pub values: ParsedFlags,
    /// Prints the command's result.
    pub printer: Printer,
    /// The trimmed values of `--endpoints`.
    pub endpoints: Vec<String>,
    discovered: OnceCell<Vec<String>>,
    credentials: Option<(String, Secret)>,
    base: Config,
    log: ClientLog,
}

impl Session {
    /// Creates a session from the global flags, their variables and the context. As in etcd, a command checks its own arguments
    /// before it calls this.
    pub fn open(call: &Invocation) -> Result<Self, Failure> {
        let mut values = call.values.clone();
        env::apply(&mut values, &call.inherited)?;
        contexts::apply(&mut values)?;
        if values.bool("debug") {
            show_settings(&values);
        }
        let endpoints = flags::endpoints(&values);
        let log = ClientLog::new(values.bool("debug"));
        let mut base = Config::new(Vec::<String>::new());
        base.tls = tls(&values, GRPC)?;
        base.observer = log.observer();
        base.retry_policy = RetryPolicy::GoClient;
        base.detect_misconfiguration = true;
        base.dial_timeout = values.duration("dial-timeout");
        base.call_timeout = Some(values.duration("command-timeout"));
        base.keepalive_time = values.duration("keepalive-time");
        base.keepalive_timeout = values.duration("keepalive-timeout");
        for (name, limit) in [
            ("max-request-bytes", &mut base.max_send_bytes),
            ("max-recv-bytes", &mut base.max_recv_bytes),
        ] {
            // A negative number means the default, as in etcd.
            if let Ok(bytes @ 1..) = usize::try_from(values.int(name)) {
                *limit = bytes;
            }
        }
        let token = values.text("auth-jwt-token");
        let credentials = if token.is_empty() {
            credentials(&values.text("user"), &values.text("password"), "Password: ")?
        } else {
            base.token = Some(token.into());
            None
        };
        let form = OutputFormat::parse(&values.text("write-out")).ok_or_else(|| Failure {
            hint: Some("--write-out can be fields, json, protobuf, simple or table.".into()),
            ..Failure::new(exit::BAD_FEATURE, "unsupported output format")
        })?;
        let printer = Printer::new(form, values.bool("hex"));
        Ok(Self {
            values,
            printer,
            endpoints,
            discovered: OnceCell::new(),
            credentials,
            base,
            log,
        })
    }

    /// Time limit for a command.
    pub fn command_timeout(&self) -> Duration {
        self.values.duration("command-timeout")
    }

    /// Time limit for a command that has a default of its own.
    pub fn command_timeout_or(&self, default: Duration) -> Duration {
        if self.values.changed("command-timeout") {
            self.command_timeout()
        } else {
            default
        }
    }

    /// Returns the endpoints found through `--discovery-srv`, or else those of `--endpoints`.
    pub async fn members(&self) -> Result<Vec<String>, Failure> {
        let found = self.discovered.get_or_try_init(|| discover(&self.values));
        let found = found.await?;
        if found.is_empty() {
            return Ok(self.endpoints.clone());
        }
        Ok(found.clone())
    }

    /// Connects to all endpoints.
    pub async fn client(&self) -> Result<Client, Failure> {
        self.connect_all(self.base.clone()).await
    }

    /// Connects to all endpoints, for a command that has a default time limit of its own.
    pub async fn client_with_timeout(&self, default: Duration) -> Result<Client, Failure> {
        let config = Config {
            call_timeout: Some(self.command_timeout_or(default)),
            ..self.base.clone()
        };
        self.connect_all(config).await
    }

    /// Connects to one endpoint.
    pub async fn client_at(&self, endpoint: &str) -> Result<Client, Failure> {
        let endpoints = vec![endpoint.to_owned()];
        connect(self.base.clone(), endpoints, self.user()).await
    }

    /// Connects to these endpoints, with a separate timeout for each call.
    pub async fn client_for(
        &self,
        endpoints: Vec<String>,
        limit: Duration,
    ) -> Result<Client, Failure> {
        let config = Config {
            call_timeout: Some(limit),
            dial_timeout: match self.base.dial_timeout {
                Duration::ZERO => limit,
                dial_timeout => dial_timeout.min(limit),
            },
            // The callers count failures, so do not log them.
            observer: Default::default(),
            ..self.base.clone()
        };
        connect(config, endpoints, self.user()).await
    }

    /// Connects to all endpoints, for a command that waits for the members as long as necessary. Only an explicit
    /// `--command-timeout` limits its calls.
    pub async fn patient_client(&self) -> Result<Client, Failure> {
        self.connect_all(self.patient_config()).await
    }

    /// Connects to all endpoints under a name, which tells this program apart in the members' load.
    pub async fn named_client(&self, user_agent: &'static str) -> Result<Client, Failure> {
        let config = Config {
            user_agent: Some(user_agent),
            ..self.base.clone()
        };
        self.connect_all(config).await
    }

    /// Like [`Session::patient_client`], for one endpoint.
    pub async fn patient_client_at(&self, endpoint: &str) -> Result<Client, Failure> {
        let endpoints = vec![endpoint.to_owned()];
        connect(self.patient_config(), endpoints, self.user()).await
    }

    /// Connects to all endpoints, without a timeout for calls.
    pub async fn client_without_timeout(&self) -> Result<Client, Failure> {
        self.connect_all(self.config_without_timeout()).await
    }

    /// Connects to the destination cluster of `make-mirror` with the `--dest-…` flags, without a timeout for calls.
    pub async fn destination(&self, endpoint: &str) -> Result<Client, Failure> {
        let values = &self.values;
        let (user, password) = (values.text("dest-user"), values.text("dest-password"));
        let credentials = credentials(&user, &password, "Destination Password: ")?;
        let mut config = self.config_without_timeout();
        config.token = None;
        let info = TlsInfo {
            // `--insecure-skip-tls-verify` applies only to the source.
            insecure_skip_verify: false,
            ..tls_info(values, "dest-")
        };
        config.tls = encryption(&info, values.bool("dest-insecure-transport"), GRPC)?;
        connect(config, vec![endpoint.to_owned()], credentials.as_ref()).await
    }

    /// Returns the TLS configuration for a member's HTTP endpoints such as `/metrics`; `None` without TLS.
    pub fn http_tls(&self) -> Result<Option<Arc<ClientTls>>, Failure> {
        tls(&self.values, "http/1.1")
    }

    async fn connect_all(&self, config: Config) -> Result<Client, Failure> {
        connect(config, self.members().await?, self.user()).await
    }

    fn user(&self) -> Option<&(String, Secret)> {
        self.credentials.as_ref()
    }

    fn patient_config(&self) -> Config {
        if self.values.changed("command-timeout") {
            return self.base.clone();
        }
        self.config_without_timeout()
    }

    fn config_without_timeout(&self) -> Config {
        Config {
            call_timeout: None,
            observer: self.log.waiting_observer(),
            ..self.base.clone()
        }
    }
}

/// Looks up the members in DNS if `--discovery-srv` is set.
async fn discover(values: &ParsedFlags) -> Result<Vec<String>, Failure> {
    let domain = values.text("discovery-srv");
    if domain.is_empty() {
        return Ok(Vec::new());
    }
    let mut found = srv::client_endpoints(&domain, &values.text("discovery-srv-name"))
        .await
        .map_err(|error| Failure::new(exit::ERROR, error))?;
    if !values.bool("insecure-discovery") {
        found.retain(|endpoint| {
            let secure = !endpoint.starts_with("http://");
            if !secure {
                console::err(&format!(
                    "ignoring discovered insecure endpoint {}",
                    go_text::quote(endpoint.as_bytes())
                ));
            }
            secure
        });
    }
    Ok(found)
}

async fn connect(
    mut config: Config,
    endpoints: Vec<String>,
    credentials: Option<&(String, Secret)>,
) -> Result<Client, Failure> {
    config.endpoints = endpoints;
    let dial_timeout = config.dial_timeout;
    let client = Client::new(config)?;
    let Some((name, password)) = credentials else {
        return Ok(client);
    };
    let login = client.login(name, password.expose());
    let result = match dial_timeout {
        Duration::ZERO => Ok(login.await),
        limit => tokio::time::timeout(limit, login).await,
    };
    match result {
        Ok(Ok(())) => Ok(client),
        Ok(Err(status)) => Err(Failure {
            code: exit::BAD_CONNECTION,
            ..status.into()
        }),
        Err(_) => {
            let failure = Failure::new(exit::BAD_CONNECTION, "context deadline exceeded");
            Err(failure.because(&client.channel().connect_errors()))
        }
    }
}

/// Builds the TLS configuration from the flags. `protocol` is the application protocol.
fn tls(values: &ParsedFlags, protocol: &str) -> Result<Option<Arc<ClientTls>>, Failure> {
    for name in ["cert", "key", "cacert", "cluster-secret-file"] {
        if values.text(name).is_empty() && values.changed(name) {
            return Err(Failure::args(format!(
                "empty string is passed to --{name} option"
            )));
        }
    }
    let mut info = tls_info(values, "");
    if !values.bool("insecure-discovery") {
        // DNS answers are not authenticated, so the discovered hosts need a certificate for the queried domain.
        info.server_name = values.text("discovery-srv");
    }
    encryption(&info, values.bool("insecure-transport"), protocol)
}

fn encryption(
    info: &TlsInfo,
    insecure: bool,
    protocol: &str,
) -> Result<Option<Arc<ClientTls>>, Failure> {
    if insecure && *info == TlsInfo::default() {
        return Ok(None);
    }
    match ClientTls::new(info, &[protocol]) {
        Ok(tls) => Ok(Some(Arc::new(tls))),
        Err(error) => Err(Failure::args(error.to_string())),
    }
}

/// Prints every global flag as its environment variable, for `--debug`.
fn show_settings(values: &ParsedFlags) {
    let mut flags: Vec<_> = flags::GLOBAL.iter().collect();
    flags.sort_by_key(|f| f.name);
    for flag in flags {
        if let Some(value) = values.get(flag.name) {
            let value = value.to_string();
            let value = secret::shown(flag.name, &value);
            console::err(&format!("{}={value}", env::variable(flag.name)));
        }
    }
}

/// Returns the user name and the password. Asks for the password if it is not given.
fn credentials(
    user: &str,
    password: &str,
    question: &str,
) -> Result<Option<(String, Secret)>, Failure> {
    if user.is_empty() {
        return Ok(None);
    }
    let (user, password) = if !password.is_empty() {
        (user, password.to_owned())
    } else if let Some((user, password)) = user.split_once(':') {
        (user, password.to_owned())
    } else {
        let password = prompt::password(question).map_err(|e| {
            prompt::interrupted(&e).unwrap_or_else(|| Failure::new(exit::ERROR, e.to_string()))
        })?;
        (user, password)
    };
    Ok((!user.is_empty() && !password.is_empty()).then(|| (user.to_owned(), password.into())))
}
