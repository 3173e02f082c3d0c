//! Settings of the HTTP endpoints.

use std::collections::BTreeSet;

use ferrite_net::web_pages::WebPages;
use ferrite_tls::secret::host_name;

use crate::urls::Url;
use crate::values::Values;

/// Which hosts and origins may use the HTTP endpoints, and which endpoints are enabled.
#[derive(Debug, Clone, Default)]
pub struct HttpSettings {
    /// The web pages that may call.
    pub web_pages: WebPages,
    /// Host names that requests without TLS may use; `None` allows all.
    pub hosts: Option<BTreeSet<String>>,
    /// Serve the debug and profiling pages.
    pub pprof: bool,
    /// `--listen-client-http-urls`, for requests that arrive at a port for gRPC.
    pub http_only_urls: String,
    /// Maximum number of concurrent calls of the JSON gateway; `None` disables it.
    pub gateway: Option<u64>,
}

/// Reads the settings from the flags.
pub fn read(values: &Values) -> HttpSettings {
    // An empty list that was set explicitly allows no host: it contains one empty name.
    let hosts: BTreeSet<String> = values
        .text("host-whitelist")
        .split(',')
        .map(str::to_owned)
        .collect();
    let advertised =
        ["advertise-client-urls", "initial-advertise-peer-urls"].map(|it| values.urls(it));
    let own_names = advertised.iter().flatten().filter_map(Url::host);
    let further_names = values
        .list("tls-san")
        .into_iter()
        .filter_map(|it| host_name(&it));
    HttpSettings {
        web_pages: WebPages {
            origins: values.origins("cors"),
            own_names: own_names.map(str::to_owned).chain(further_names).collect(),
        },
        hosts: (!hosts.contains("*")).then_some(hosts),
        pprof: match values.is_set("enable-pprof") {
            true => values.bool("enable-pprof"),
            false => values.text("log-level") == "debug",
        },
        http_only_urls: values.text("listen-client-http-urls").to_owned(),
        gateway: values
            .bool("enable-grpc-gateway")
            .then(|| values.unsigned("max-concurrent-streams")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_explicitly_empty_list_of_hosts_refuses_every_client() {
        let hosts = |arguments: &[&str]| {
            let arguments: Vec<String> = arguments.iter().map(|a| (*a).to_owned()).collect();
            read(&Values::parse(&arguments, []).expect("flags")).hosts
        };
        assert_eq!(hosts(&[]), None);
        assert_eq!(hosts(&["--host-whitelist=a,*"]), None);
        let listed = |names: &[&str]| Some(names.iter().map(|n| (*n).to_owned()).collect());
        assert_eq!(hosts(&["--host-whitelist="]), listed(&[""]));
        assert_eq!(hosts(&["--host-whitelist=a,b"]), listed(&["a", "b"]));
    }
}
