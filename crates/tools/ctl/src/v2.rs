//! The version 2 command set, for documents and scripts from the time when `ETCDCTL_API=2` was the default. `member
//! …` and `cluster-health` print the output of version 2, but use the version 3 API. For any other version 2 command,
//! the error names the version 3 command to use. [`grammar`] decides which command lines belong to version 2.

mod changes;
mod grammar;

use std::sync::Arc;
use std::time::Duration;

use ferrite_client::tls::{ClientTls, TlsInfo};
use ferrite_client::{Client, Config, ServerError, describe, pb, srv};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use crate::cmd;
use crate::commands::ETCDCTL;
use crate::console;
use crate::exit::{self, Failure};
use crate::go_text::parse_duration;
use crate::witness;
use ferrite_diagnosis::Witness;
use grammar::CommandLine;
pub use grammar::accepts;

const DEFAULT_ENDPOINTS: &str = "http://127.0.0.1:2379,http://127.0.0.1:4001";
/// Polling interval while an election runs.
const POLL: Duration = Duration::from_millis(100);
/// Interval between the checks of `cluster-health --forever`.
const FOREVER_PAUSE: Duration = Duration::from_secs(10);
/// Exit code if `cluster-health` finds a problem.
const NOT_HEALTHY: u8 = 5;
/// Exit code if no member responds.
const SERVER_ERROR: u8 = 4;

const HELP: &str = "\
etcdctl - the command line client of etcd, by Ferrite (version-2 face: ETCDCTL_API=2)

Usage:
  etcdctl [global options] command

Commands
  member list                     Lists the members and says which one leads
  member add <name> <peerURL>     Adds a member
  member remove <ID>              Removes a member
  member update <ID> <peerURLs>   Changes a member's peer URLs
  cluster-health                  Checks every member

A command line that is not valid in version 2 runs as version 3: see \"ETCDCTL_API=3 etcdctl help\".

Global options
  --endpoints value       addresses of the members, with commas between
                          (default \"http://127.0.0.1:2379,http://127.0.0.1:4001\")
  --endpoint, --peers, -C older names of --endpoints
  --timeout value         time limit of one request (default 2s)
  --total-timeout value   time limit of the command (default 5s)
  --username, -u value    user:password to authenticate with
  --output, -o value      accepted; the output is always the simple one
  --discovery-srv, -D     domain whose SRV records name the members
  --no-sync, --debug, --insecure-discovery   accepted
  --cert-file value       file with this client's TLS certificate
  --key-file value        file with the key of that certificate
  --ca-file value         file with the authorities that servers' certificates are checked against
  --help, -h   --version, -v
";

/// The global flags.
struct Options {
    endpoints: Vec<String>,
    /// A domain whose SRV records contain the endpoints. It overrides `endpoints`.
    discovery: Option<String>,
    timeout: Duration,
    total_timeout: Duration,
    username: Option<String>,
    tls: Option<Arc<ClientTls>>,
    /// The same for metrics, which are fetched over HTTP/1.
    http_tls: Option<Arc<ClientTls>>,
}

enum Start {
    Help,
    Version,
    Command(Options, Vec<String>),
}

/// Runs a version-2 command line.
pub async fn run(arguments: &[Vec<u8>]) -> Result<(), Failure> {
    let arguments: Vec<String> = arguments.iter().map(|a| cmd::text(a)).collect();
    let (options, words) = match parse(&arguments)? {
        Start::Help => {
            console::out(HELP.as_bytes());
            return Ok(());
        }
        Start::Version => {
            console::out(ETCDCTL.version().as_bytes());
            return Ok(());
        }
        Start::Command(options, words) => (options, words),
    };
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    match words[..] {
        [] | ["help" | "h", ..] | ["member"] | ["member", "--help" | "-h"] => {
            console::out(HELP.as_bytes());
            Ok(())
        }
        ["version"] => {
            console::out(ETCDCTL.version().as_bytes());
            Ok(())
        }
        ["member", "list"] => member_list(&options).await,
        ["member", "add", ref rest @ ..] => changes::add(&options, rest).await,
        ["member", "remove", ref rest @ ..] => changes::remove(&options, rest).await,
        ["member", "update", ref rest @ ..] => changes::update(&options, rest).await,
        ["cluster-health"] => cluster_health(&options, false).await,
        ["cluster-health", "--forever" | "-forever" | "-f" | "--f"] => {
            cluster_health(&options, true).await
        }
        ["cluster-health", ..] => Err(Failure::new(
            exit::ERROR,
            "cluster-health takes no arguments but --forever",
        )),
        [command, ..] => Err(pointer(command)),
    }
}

/// Returns the failure that names the version 3 command for a version 2 one.
fn pointer(command: &str) -> Failure {
    let use_v3 = |instead: &str| {
        Failure::new(
            exit::ERROR,
            format!(
                "\"{command}\" belongs to version 2 of the API, which is gone: use \"ETCDCTL_API=3 etcdctl {instead}\""
            ),
        )
    };
    match command {
        "set" | "update" => use_v3("put <key> <value>"),
        "mk" => {
            use_v3("txn\", or to overwrite what is there \"ETCDCTL_API=3 etcdctl put <key> <value>")
        }
        "mkdir" | "setdir" | "updatedir" => use_v3("put <dir>/<key> <value>"),
        "rmdir" => use_v3("del --prefix <dir>/"),
        "ls" => use_v3("get --prefix --keys-only <dir>"),
        "get" => use_v3("get <key>"),
        "rm" => use_v3("del <key>"),
        "watch" | "exec-watch" => use_v3("watch <key>"),
        "backup" => use_v3("snapshot save <file>"),
        _ => use_v3(&format!("{command} …")),
    }
}

/// Reads the global flags and the variables.
fn parse(arguments: &[String]) -> Result<Start, Failure> {
    let (given, words) = match grammar::split(arguments) {
        Ok(CommandLine::Help) => return Ok(Start::Help),
        Ok(CommandLine::Version) => return Ok(Start::Version),
        Ok(CommandLine::Command { flags, words }) => (flags, words.to_vec()),
        Err(error) => return Err(Failure::new(exit::ERROR, error)),
    };
    let value = |name: &str| {
        let found = given
            .iter()
            .rev()
            .find(|(n, v)| *n == name && !v.is_empty());
        found.map(|(_, value)| (*value).to_owned())
    };
    let limit = |name: &str, default: Duration| match value(name) {
        None => Ok(default),
        Some(text) => parse_duration(&text).map_err(|e| {
            Failure::new(
                exit::ERROR,
                format!("invalid value \"{text}\" for flag -{name}: {e}"),
            )
        }),
    };
    let environment = || {
        ["ETCDCTL_ENDPOINTS", "ETCDCTL_ENDPOINT", "ETCDCTL_PEERS"]
            .iter()
            .filter_map(|name| ferrite_cli::environment::variable(name))
            .find(|value| !value.is_empty())
    };
    let endpoints = value("endpoints")
        .or_else(environment)
        .unwrap_or_else(|| DEFAULT_ENDPOINTS.to_owned());
    let file = |what: &str| {
        let variable = format!("ETCDCTL_{}_FILE", what.to_uppercase());
        value(&format!("{what}-file"))
            .or_else(|| ferrite_cli::environment::variable(&variable))
            .unwrap_or_default()
    };
    let options = Options {
        endpoints: endpoints
            .split(',')
            .map(str::trim)
            .filter(|e| !e.is_empty())
            .map(str::to_owned)
            .collect(),
        discovery: value("discovery-srv"),
        timeout: limit("timeout", Duration::from_secs(2))?,
        total_timeout: limit("total-timeout", Duration::from_secs(5))?,
        username: value("username"),
        tls: tls(&file("cert"), &file("key"), &file("ca"), "h2")?,
        http_tls: tls(&file("cert"), &file("key"), &file("ca"), "http/1.1")?,
    };
    Ok(Start::Command(options, words))
}

/// Builds the TLS configuration for `https://` endpoints from the flags.
fn tls(
    cert: &str,
    key: &str,
    authorities: &str,
    protocol: &str,
) -> Result<Option<Arc<ClientTls>>, Failure> {
    let info = TlsInfo {
        cert_file: cert.to_owned(),
        key_file: key.to_owned(),
        trusted_ca_file: authorities.to_owned(),
        ..TlsInfo::default()
    };
    if info == TlsInfo::default() {
        return Ok(None);
    }
    match ClientTls::new(&info, &[protocol]) {
        Ok(tls) => Ok(Some(Arc::new(tls))),
        Err(error) => Err(Failure::new(exit::ERROR, error.to_string())),
    }
}

/// Connects to all endpoints at once and returns the first client that succeeds, so that a failed member causes no
/// delay.
async fn connect(options: &Options) -> Result<Client, Failure> {
    let endpoints = match &options.discovery {
        None => options.endpoints.clone(),
        Some(domain) => srv::client_endpoints(domain, "")
            .await
            .map_err(|error| Failure::new(exit::ERROR, error))?,
    };
    let mut attempts = JoinSet::new();
    for (index, endpoint) in endpoints.iter().enumerate() {
        let mut config = Config::new([endpoint.clone()]);
        config.dial_timeout = options.timeout;
        config.call_timeout = Some(options.total_timeout);
        config.tls.clone_from(&options.tls);
        attempts.spawn(async move { (index, Client::connect(config).await) });
    }
    let mut errors = Vec::new();
    while let Some(attempt) = attempts.join_next().await {
        match attempt {
            Ok((_, Ok(client))) => {
                log_in(options, &client).await?;
                return Ok(client);
            }
            Ok((index, Err(error))) => errors.push((index, error.to_string())),
            Err(error) => errors.push((usize::MAX, error.to_string())),
        }
    }
    errors.sort();
    let errors: Vec<String> = errors
        .iter()
        .enumerate()
        .map(|(number, (_, error))| format!("; error #{number}: {error}"))
        .collect();
    Err(Failure::new(
        exit::BAD_CONNECTION,
        format!(
            " client: etcd cluster is unavailable or misconfigured{}",
            errors.join("")
        ),
    ))
}

async fn log_in(options: &Options, client: &Client) -> Result<(), Failure> {
    let Some((name, password)) = options.username.as_deref().and_then(|u| u.split_once(':')) else {
        return Ok(());
    };
    match client.authenticate(name, password).await {
        Ok(()) => Ok(()),
        Err(status) if ServerError::AuthNotEnabled.is(&status) => Ok(()),
        Err(status) => Err(Failure::new(exit::BAD_CONNECTION, describe(&status))),
    }
}

/// The members sorted by ID, and the leader's ID (0 if unknown).
struct Members {
    list: Vec<pb::Member>,
    leader: u64,
}

/// Reads the member list with a linearizable request, and waits for a leader during an election. If no leader is
/// elected within the time limit, uses the connected member's own list.
async fn members(options: &Options, client: &Client) -> Result<Members, Failure> {
    let give_up = Instant::now() + options.total_timeout;
    let through_quorum = async {
        loop {
            let list = client.members().await.ok()?;
            let leader = leader(client).await.unwrap_or(0);
            if list.iter().any(|m| m.id == leader) {
                return Some(Members { list, leader });
            }
            sleep(POLL).await;
        }
    };
    let found = match tokio::time::timeout_at(give_up, through_quorum).await {
        Ok(Some(members)) => members,
        Ok(None) | Err(_) => {
            let list = match timeout(options.timeout, client.known_members()).await {
                Ok(Ok(list)) => list,
                Ok(Err(status)) => return Err(Failure::new(exit::ERROR, describe(&status))),
                Err(_) => return Err(Failure::new(exit::ERROR, "context deadline exceeded")),
            };
            let leader = timeout(options.timeout, leader(client)).await;
            Members {
                list,
                leader: leader.ok().flatten().unwrap_or(0),
            }
        }
    };
    let mut found = found;
    found.list.sort_by_key(|m| m.id);
    Ok(found)
}

async fn leader(client: &Client) -> Option<u64> {
    Some(client.status().await.ok()?.leader)
}

async fn member_list(options: &Options) -> Result<(), Failure> {
    let client = connect(options).await?;
    let members = members(options, &client).await?;
    let mut out = String::new();
    for m in &members.list {
        out.push_str(&member_line(m, members.leader));
    }
    console::out(out.as_bytes());
    Ok(())
}

fn member_line(m: &pb::Member, leader: u64) -> String {
    let peers = m.peer_urls.join(",");
    if m.name.is_empty() {
        return format!("{:x}[unstarted]: peerURLs={peers}\n", m.id);
    }
    format!(
        "{:x}: name={} peerURLs={peers} clientURLs={} isLeader={}\n",
        m.id,
        m.name,
        m.client_urls.join(","),
        m.id == leader
    )
}

/// Result of a member's health check.
enum Verdict {
    Healthy(String),
    Unhealthy(String),
    Unreachable(Vec<String>),
}

async fn cluster_health(options: &Options, forever: bool) -> Result<(), Failure> {
    let listed = async {
        let client = connect(options).await?;
        members(options, &client).await
    };
    let members = match listed.await {
        Ok(members) => members,
        Err(mut failure) => {
            console::line("cluster may be unhealthy: failed to list members");
            failure.code = SERVER_ERROR;
            return Err(failure);
        }
    };
    loop {
        let healthy = check_all(options, &members.list).await;
        console::line(match healthy {
            healthy if healthy == members.list.len() => "cluster is healthy",
            0 => "cluster is unavailable",
            _ => "cluster is degraded",
        });
        if !forever {
            return if healthy == members.list.len() {
                Ok(())
            } else {
                Err(Failure::silent(NOT_HEALTHY))
            };
        }
        console::line("\nnext check after 10 second...\n");
        sleep(FOREVER_PAUSE).await;
    }
}

/// Checks the members concurrently, prints the results in the order of the list, and returns the number of healthy
/// members.
async fn check_all(options: &Options, list: &[pb::Member]) -> usize {
    let mut checks = JoinSet::new();
    for (index, member) in list.iter().enumerate() {
        let (urls, timeout) = (member.client_urls.clone(), options.timeout);
        let credentials = options.username.clone();
        let tls = options.tls.clone();
        checks.spawn(async move { (index, check(&urls, timeout, credentials, tls).await) });
    }
    let mut verdicts = checks.join_all().await;
    verdicts.sort_by_key(|(index, _)| *index);
    let serving: Vec<String> = verdicts
        .iter()
        .filter_map(|(_, verdict)| match verdict {
            Verdict::Healthy(url) => Some(url.clone()),
            _ => None,
        })
        .collect();
    let witnesses = witness::observe(
        Witness::all_in(list),
        serving.iter(),
        options.http_tls.clone(),
    )
    .await;
    let mut healthy = 0;
    for (member, (_, verdict)) in list.iter().zip(verdicts) {
        let id = member.id;
        if let Some(witness) = witnesses.iter().find(|witness| witness.id == id) {
            healthy += usize::from(!serving.is_empty() && !witness.is_away());
            let state = match witness.is_connected {
                Some(true) => "healthy: it is a witness, and connected",
                Some(false) => "unreachable: it is a witness, and not connected",
                None => "a witness: no healthy member tells whether it is connected",
            };
            console::line(&format!("member {id:x} is {state}"));
            continue;
        }
        match verdict {
            Verdict::Healthy(url) => {
                healthy += 1;
                console::line(&format!(
                    "member {id:x} is healthy: got healthy result from {url}"
                ));
            }
            Verdict::Unhealthy(url) => console::line(&format!(
                "member {id:x} is unhealthy: got unhealthy result from {url}"
            )),
            Verdict::Unreachable(errors) if errors.is_empty() => console::line(&format!(
                "member {id:x} is unreachable: no available published client urls"
            )),
            Verdict::Unreachable(errors) => {
                for (url, error) in member.client_urls.iter().zip(errors) {
                    console::line(&format!(
                        "failed to check the health of member {id:x} on {url}: {error}"
                    ));
                }
                console::line(&format!(
                    "member {id:x} is unreachable: [{}] are all unreachable",
                    member.client_urls.join(" ")
                ));
            }
        }
    }
    healthy
}

/// Does a linearizable read on the first of a member's URLs that accepts a connection.
async fn check(
    urls: &[String],
    limit: Duration,
    username: Option<String>,
    tls: Option<Arc<ClientTls>>,
) -> Verdict {
    let mut errors = Vec::new();
    for url in urls {
        let mut config = Config::new([url.clone()]);
        config.dial_timeout = limit;
        config.call_timeout = Some(limit);
        config.tls.clone_from(&tls);
        let client = match Client::connect(config).await {
            Ok(client) => client,
            Err(error) => {
                errors.push(error.to_string());
                continue;
            }
        };
        if let Some((name, password)) = username.as_deref().and_then(|u| u.split_once(':')) {
            // If the login fails, the read is denied. This still proves that there is a quorum.
            let _ = client.authenticate(name, password).await;
        }
        let refusal = client.read_health().await.err();
        let served = refusal.is_none_or(|status| ServerError::NoUser.is(&status));
        let quiet = match timeout(limit, client.alarms()).await {
            Ok(Ok(response)) => response.alarms.is_empty(),
            // The user may not be allowed to list alarms. The read alone then decides.
            Ok(Err(_)) | Err(_) => true,
        };
        return if served && quiet {
            Verdict::Healthy(url.clone())
        } else {
            Verdict::Unhealthy(url.clone())
        };
    }
    Verdict::Unreachable(errors)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn v2_member_lines_are_formatted() {
        let mut m = pb::Member {
            id: 0x9772_fa93_5aee_2fcb,
            name: "etcd-02".into(),
            peer_urls: vec!["http://etcd-02:2380".into()],
            client_urls: vec!["http://etcd-02:2379".into()],
            is_learner: false,
        };
        assert_eq!(
            member_line(&m, m.id),
            "9772fa935aee2fcb: name=etcd-02 peerURLs=http://etcd-02:2380 clientURLs=http://etcd-02:2379 isLeader=true\n"
        );
        m.name.clear();
        assert_eq!(
            member_line(&m, 0),
            "9772fa935aee2fcb[unstarted]: peerURLs=http://etcd-02:2380\n"
        );
    }

    #[test]
    fn global_flags_take_one_dash_or_two() {
        let words = |line: &str| line.split(' ').map(str::to_owned).collect::<Vec<_>>();
        let line = "-C h:1,h:2 --timeout=3s -no-sync --total-timeout 9s -o json member list";
        let Ok(Start::Command(options, rest)) = parse(&words(line)) else {
            panic!("not a command");
        };
        assert_eq!(options.endpoints, ["h:1", "h:2"]);
        assert_eq!(options.timeout, Duration::from_secs(3));
        assert_eq!(options.total_timeout, Duration::from_secs(9));
        assert_eq!(rest, ["member", "list"]);
        assert!(parse(&words("--foo member list")).is_err());
    }
}
