//! Names the settings that have no effect, or another effect than they say, because of other settings.
//!
//! These are warnings: deployment tools write such settings for every member, and the member runs correctly without them. A setting
//! that has its default value counts as absent, because sample files list all of them.

use std::time::Duration;

use ferrite_cli::flags::ParsedFlags;
use ferrite_client::KEEPALIVE_TIME_MIN;

use crate::PEER_TIMEOUT_MIN;
use crate::feature_gates::Feature;
use crate::file::FILE_ONLY;
use crate::flags::{FLAGS, Kind};
use crate::listeners::KEEPALIVE_INTERVAL_MIN;
use crate::log::ROTATION_KEYS;
use crate::source::Source;
use crate::tls_rule::has_tls_url;
use crate::values::Values;

/// The flags that concern only a member with data.
const FOR_DATA: &[&str] = &[
    "leader-priority",
    "auto-compaction-retention",
    "quota-backend-bytes",
    "max-txn-ops",
    "limits-file",
    "scrub-interval",
];

/// Collects the warnings about one set of settings.
struct Warnings<'a, S> {
    source: &'a S,
    lines: Vec<String>,
}

impl<'a, S: Source> Warnings<'a, S> {
    fn new(source: &'a S) -> Self {
        let lines = Vec::new();
        Warnings { source, lines }
    }

    /// Warns about each of the flags that is set, if `is_void`.
    fn void(&mut self, flags: &[&str], is_void: bool, why: &str) {
        for flag in flags {
            if is_void && self.source.is_changed(flag) {
                let name = self.source.name(flag);
                self.lines.push(format!("{name} has no effect {why}"));
            }
        }
    }

    /// The flags need another one to be set.
    fn need(&mut self, flags: &[&str], needed: &str) {
        let why = format!("without {}", self.source.name(needed));
        self.void(flags, !self.source.is_changed(needed), &why);
    }

    /// Another flag replaces the flags.
    fn replaced(&mut self, flags: &[&str], by: &str) {
        let why = format!("with {}", self.source.name(by));
        self.void(flags, self.source.is_changed(by), &why);
    }

    /// A duration above zero has a minimum.
    fn at_least(&mut self, flag: &str, least: Duration) {
        let is_short = (Duration::from_nanos(1)..least).contains(&self.source.time(flag));
        self.void(
            &[flag],
            is_short,
            &format!("below {least:?}, which applies"),
        );
    }

    /// Either flag switches the server's pings off.
    fn pings(&mut self) {
        self.at_least("grpc-keepalive-interval", KEEPALIVE_INTERVAL_MIN);
        let (interval, timeout) = ("grpc-keepalive-interval", "grpc-keepalive-timeout");
        for (flag, other) in [(interval, timeout), (timeout, interval)] {
            let is_void = self.source.time(other).is_zero() && !self.source.time(flag).is_zero();
            let why = format!("while {} is 0", self.source.name(other));
            self.void(&[flag], is_void, &why);
        }
    }
}

/// Returns the warnings for a member or a witness.
pub(super) fn of_member(values: &Values) -> Vec<String> {
    let mut all = Warnings::new(values);
    bootstrap(&mut all);
    security(&mut all);
    all.pings();
    all.need(&["auto-compaction-mode"], "auto-compaction-retention");
    all.need(&["log-rotation-config-json"], "enable-log-rotation");
    let tracing = starting_with("distributed-tracing-");
    all.need(&tracing, "enable-distributed-tracing");
    let gates = values.features("feature-gates");
    all.void(
        &["compact-hash-check-time"],
        !gates.enabled(Feature::CompactHashCheck),
        "without the feature gate CompactHashCheck",
    );
    all.void(FOR_DATA, values.is_witness, "on a witness");
    all.void(&["backend-bbolt-freelist-type"], true, "in Ferrite");
    let obsolete = FLAGS.iter().filter(|it| it.kind == Kind::Ignored);
    let obsolete = Vec::from_iter(obsolete.map(|it| it.name));
    all.void(&obsolete, true, "since etcd 2");
    all.at_least("raft-read-timeout", PEER_TIMEOUT_MIN);
    all.at_least("raft-write-timeout", PEER_TIMEOUT_MIN);
    all.at_least("discovery-keepalive-time", KEEPALIVE_TIME_MIN);
    let rotation = serde_json::from_str(values.text("log-rotation-config-json"));
    let rotation: serde_json::Map<_, _> = rotation.unwrap_or_default();
    for key in rotation.keys() {
        if !ROTATION_KEYS.contains(&key.to_ascii_lowercase().as_str()) {
            let (flag, keys) = (
                values.name("log-rotation-config-json"),
                ROTATION_KEYS.join(", "),
            );
            all.lines.push(format!(
                "{key:?} in {flag} has no effect; the keys are {keys}"
            ));
        }
    }
    all.lines
}

fn starting_with(prefix: &str) -> Vec<&'static str> {
    let names = FLAGS.iter().chain(FILE_ONLY).map(|it| it.name);
    names.filter(|it| it.starts_with(prefix)).collect()
}

fn bootstrap(all: &mut Warnings<'_, Values>) {
    all.need(&["cluster-size", "auto-init"], "join");
    all.replaced(&["initial-cluster", "initial-cluster-state"], "join");
    all.replaced(&["initial-cluster-token"], "discovery-token");
    all.need(&["discovery-srv-name"], "discovery-srv");
    let mut service = starting_with("discovery-");
    service.retain(|it| !it.starts_with("discovery-srv") && *it != "discovery-fallback");
    all.need(&service, "discovery-endpoints");
    all.need(&["discovery-password"], "discovery-user");
}

fn security(all: &mut Warnings<'_, Values>) {
    let values = all.source;
    let client_flags = ["listen-client-urls", "listen-client-http-urls"];
    let has_tls = |flags: &[&str]| flags.iter().any(|it| has_tls_url(values, it));
    let client_tls = has_tls(&client_flags) || has_tls(&["listen-metrics-urls"]);
    let peer_tls = has_tls(&["listen-peer-urls"]);
    let protocol = ["cipher-suites", "tls-min-version", "tls-max-version"];
    all.void(&protocol, !client_tls && !peer_tls, "without an https URL");
    all.void(&["auto-tls"], !client_tls, "without an https URL");
    all.void(&["peer-auto-tls"], !peer_tls, "without an https URL");
    let signs_itself = values.bool("auto-tls") || values.bool("peer-auto-tls");
    let why = "without --auto-tls or --peer-auto-tls";
    all.void(&["self-signed-cert-validity"], !signs_itself, why);
    let mut client_urls = client_flags.iter().flat_map(|it| values.urls(it));
    let is_encrypted = client_urls.all(|it| it.is_encrypted());
    all.void(&["host-whitelist"], is_encrypted, "on https URLs");
    for (switch, ca) in [
        ("client-cert-auth", "trusted-ca-file"),
        ("peer-client-cert-auth", "peer-trusted-ca-file"),
    ] {
        let check = [ca, "cluster-secret-file"]
            .into_iter()
            .find(|it| values.has(it));
        if let Some(check) = check.filter(|_| values.is_set(switch) && !values.bool(switch)) {
            let (switch, check) = (values.name(switch), values.name(check));
            all.lines.push(format!(
                "{switch} is false, but {check} requires a certificate of each caller"
            ));
        }
    }
    let tokens = values.text("auth-token");
    let why = "on JWT; set the option ttl in --auth-token";
    all.void(&["auth-token-ttl"], tokens.starts_with("jwt"), why);
    let why = "beyond the word simple; only jwt has options";
    all.void(&["auth-token"], tokens.starts_with("simple,"), why);
}

/// Returns the warnings for `etcd gateway start`.
pub fn of_gateway(values: &ParsedFlags) -> Vec<String> {
    let mut all = Warnings::new(values);
    let flags = [
        "discovery-srv-name",
        "insecure-discovery",
        "trusted-ca-file",
    ];
    all.need(&flags, "discovery-srv");
    all.replaced(&["trusted-ca-file"], "insecure-discovery");
    values.warnings().chain(all.lines).collect()
}

/// Returns the warnings for `etcd grpc-proxy start`.
pub fn of_grpc_proxy(values: &ParsedFlags) -> Vec<String> {
    let mut all = Warnings::new(values);
    all.pings();
    all.need(
        &["discovery-srv-name", "insecure-discovery"],
        "discovery-srv",
    );
    let pings = ["dial-keepalive-timeout", "permit-without-stream"];
    all.need(&pings, "dial-keepalive-time");
    all.at_least("dial-keepalive-time", KEEPALIVE_TIME_MIN);
    all.need(&["self-signed-cert-validity", "data-dir"], "auto-tls");
    all.replaced(&["auto-tls"], "cert-file");
    all.void(
        &["listen-cipher-suites", "tls-min-version", "tls-max-version"],
        !values.has("cert-file") && !values.bool("auto-tls"),
        "without --cert-file or --auto-tls",
    );
    values.warnings().chain(all.lines).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proxy_flags::{GATEWAY, GRPC_PROXY};

    /// Flags, and the only warning that they get.
    const MEMBER: &str = r#"
--auto-compaction-mode=revision | --auto-compaction-mode has no effect without --auto-compaction-retention
--auto-compaction-mode=revision --auto-compaction-retention=5 |
--auto-compaction-mode=periodic --compact-hash-check-time=60s --discovery-cert= |
--compact-hash-check-time=5m | --compact-hash-check-time has no effect without the feature gate CompactHashCheck
--compact-hash-check-time=5m --feature-gates=CompactHashCheck=true |
--cluster-size=5 | --cluster-size has no effect without --join
--join=a --initial-cluster-state=existing | --initial-cluster-state has no effect with --join
--discovery-cacert=ca | --discovery-cacert has no effect without --discovery-endpoints
--distributed-tracing-address=a:1 | --distributed-tracing-address has no effect without --enable-distributed-tracing
--enable-log-rotation --log-rotation-config-json={"max_size":1} | "max_size" in --log-rotation-config-json has no effect; the keys are maxsize, maxage, maxbackups, localtime, compress
--grpc-keepalive-interval=0 --grpc-keepalive-timeout=5s | --grpc-keepalive-timeout has no effect while --grpc-keepalive-interval is 0
--grpc-keepalive-interval=0 --grpc-keepalive-timeout=0 |
--raft-read-timeout=1s | --raft-read-timeout has no effect below 5s, which applies
--config=etcd.yml | --config has no effect since etcd 2
--tls-min-version=TLS1.3 | --tls-min-version has no effect without an https URL
--auto-tls --listen-client-urls=https://127.0.0.1:1 --tls-min-version=TLS1.3 |
--trusted-ca-file=ca --client-cert-auth=false | --client-cert-auth is false, but --trusted-ca-file requires a certificate of each caller
--auth-token=jwt,a=b --auth-token-ttl=60 | --auth-token-ttl has no effect on JWT; set the option ttl in --auth-token
--auth-token=simple,ttl=1h | --auth-token has no effect beyond the word simple; only jwt has options
"#;

    #[test]
    fn a_flag_is_named_only_if_it_has_no_effect() {
        for row in MEMBER.trim().lines() {
            let (flags, warning) = row.split_once(" |").unwrap();
            let arguments = Vec::from_iter(flags.split(' ').map(str::to_owned));
            let values = Values::parse(&arguments, []).unwrap();
            assert_eq!(of_member(&values).join("\n"), warning.trim(), "{flags}");
        }
    }

    #[test]
    fn the_proxies_name_such_flags_too() {
        let parsed = |flags: &'static [_], argument: &str| {
            let mut values = ParsedFlags::new(flags.iter().collect());
            values.parse(&[argument.into()]).unwrap();
            values
        };
        assert_eq!(
            of_gateway(&parsed(GATEWAY, "--trusted-ca-file=ca")),
            ["--trusted-ca-file has no effect without --discovery-srv"]
        );
        assert_eq!(
            of_grpc_proxy(&parsed(GRPC_PROXY, "--permit-without-stream")),
            ["--permit-without-stream has no effect without --dial-keepalive-time"]
        );
        assert!(of_grpc_proxy(&parsed(GRPC_PROXY, "--tls-min-version=TLS1.2")).is_empty());
    }
}
