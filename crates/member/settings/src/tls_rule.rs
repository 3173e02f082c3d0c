//! The rule that settings which ask for a check of certificates must be complete. etcd starts with incomplete ones, and
//! then admits callers without the check.
//!
//! A member, a witness and the gRPC proxy apply the rule at their start, and `etcdutl takeover` applies it to a running
//! etcd. It reads no file.

use ferrite_cli::flags::ParsedFlags;

use crate::file::CLIENT_ALLOWED_CN;
use crate::ignored_tls::IgnoredSetting;
use crate::source::Source;
use crate::urls::Url;
use crate::values::Values;

const SECRET: &str = "cluster-secret-file";

/// Why settings do not give the check that they ask for. The fields name flags, or keys of the configuration file.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Fault {
    /// No CA says whose certificates are valid.
    #[error("{asked} needs {ca}: without it, {effect}")]
    NoCa {
        /// The setting that asks for a check.
        asked: String,
        /// The missing setting.
        ca: String,
        /// Whom the port would admit.
        effect: &'static str,
    },
    /// A port with a self-signed certificate checks no caller.
    #[error(
        "{asked} has no effect with {auto}, which checks no caller: replace it by {cert} and its key"
    )]
    SelfSigned {
        /// The setting that asks for a check.
        asked: String,
        /// The setting for a self-signed certificate.
        auto: String,
        /// The missing setting.
        cert: String,
    },
    /// No URL of the port uses TLS.
    #[error("{asked} needs an https URL in {listen}: on a plain URL, no caller is checked")]
    NoTlsUrl {
        /// The setting that asks for a check.
        asked: String,
        /// The setting with the URLs.
        listen: String,
    },
    /// The secret and a self-signed certificate exclude each other.
    #[error("{secret} replaces {auto}; remove one of them")]
    SelfSignedBesideSecret {
        /// The setting for the secret.
        secret: String,
        /// The setting for a self-signed certificate.
        auto: String,
    },
    /// Only the certificates of the secret take further names.
    #[error("{names} needs {secret}: it adds names only to the certificates of the secret")]
    NamesWithoutSecret {
        /// The setting with the names.
        names: String,
        /// The missing setting.
        secret: String,
    },
    /// A setting for TLS sets nothing.
    #[error(transparent)]
    Ignored(IgnoredSetting),
}

/// The flags of a port.
struct Port {
    cert: &'static str,
    auto: &'static str,
    ca: &'static str,
    /// The switch that requires certificates.
    auth: Option<&'static str>,
    /// The flags that refuse some certificates of the CA.
    restrictions: &'static [&'static str],
}

const CLIENT: Port = Port {
    cert: "cert-file",
    auto: "auto-tls",
    ca: "trusted-ca-file",
    auth: Some("client-cert-auth"),
    restrictions: &[
        CLIENT_ALLOWED_CN,
        "client-cert-allowed-hostname",
        "client-crl-file",
    ],
};

const PEER: Port = Port {
    cert: "peer-cert-file",
    auto: "peer-auto-tls",
    ca: "peer-trusted-ca-file",
    auth: Some("peer-client-cert-auth"),
    restrictions: &[
        "peer-cert-allowed-cn",
        "peer-cert-allowed-hostname",
        "peer-crl-file",
    ],
};

const PROXY: Port = Port {
    auth: None,
    restrictions: &["client-crl-file"],
    ..CLIENT
};

impl Port {
    /// Returns the first flag that asks for a check of the callers' certificates.
    fn asked(&self, source: &impl Source) -> Option<&'static str> {
        let texts = self.restrictions.iter().copied().chain([self.ca]);
        let auth = self.auth.filter(|flag| source.is_on(flag));
        auth.into_iter()
            .chain(texts.filter(|flag| source.has(flag)))
            .next()
    }

    /// Returns what the check lacks on a port without the secret.
    fn missing_files(&self, source: &impl Source) -> Option<Fault> {
        let asked = self.asked(source)?;
        // A given certificate takes precedence over the self-signed one.
        if source.is_on(self.auto) && !source.has(self.cert) {
            return Some(Fault::SelfSigned {
                asked: source.name(asked),
                auto: source.name(self.auto),
                cert: source.name(self.cert),
            });
        }
        (!source.has(self.ca)).then(|| Fault::NoCa {
            asked: source.name(asked),
            ca: source.name(self.ca),
            effect: match self.auth == Some(asked) {
                true => "a certificate of any public CA is accepted",
                false => "no caller is asked for a certificate",
            },
        })
    }

    /// Returns the fault of a port that listens on the URLs of these flags, if it has no URL with TLS.
    fn missing_url(&self, values: &Values, listen: &[&str]) -> Option<Fault> {
        let secret = values.has(SECRET).then_some(SECRET);
        let asked = secret.or_else(|| self.asked(values))?;
        let first = listen.first()?;
        let uses_tls = listen.iter().any(|flag| has_tls_url(values, flag));
        (!uses_tls).then(|| Fault::NoTlsUrl {
            asked: values.name(asked),
            listen: values.name(first),
        })
    }
}

pub(super) fn has_tls_url(values: &Values, flag: &str) -> bool {
    values.urls(flag).iter().any(Url::is_encrypted)
}

/// Returns the faults in the settings of a member or a witness.
pub fn member_faults(values: &Values) -> Vec<Fault> {
    let ignored = values.ignored_tls.iter().cloned();
    let mut faults: Vec<Fault> = ignored.map(Fault::Ignored).collect();
    let mut client_urls = vec!["listen-client-urls", "listen-client-http-urls"];
    // A witness has no client URL by default, and often shares its other settings with the members.
    client_urls.retain(|flag| !values.is_witness || values.is_set(flag));
    let serves_clients = !client_urls.is_empty() || has_tls_url(values, "listen-metrics-urls");
    for (port, listen, is_used) in [
        (CLIENT, &client_urls[..], serves_clients),
        (PEER, &["listen-peer-urls"][..], true),
    ] {
        if values.has(SECRET) {
            let fault = || Fault::SelfSignedBesideSecret {
                secret: values.name(SECRET),
                auto: values.name(port.auto),
            };
            faults.extend(values.is_on(port.auto).then(fault));
        } else if is_used {
            faults.extend(port.missing_files(values));
        }
        faults.extend(port.missing_url(values, listen));
    }
    if values.has("tls-san") && !values.has(SECRET) {
        faults.push(Fault::NamesWithoutSecret {
            names: values.name("tls-san"),
            secret: values.name(SECRET),
        });
    }
    faults
}

/// Returns the fault in the flags of the gRPC proxy. With a certificate, its only address uses TLS.
pub fn proxy_fault(values: &ParsedFlags) -> Option<Fault> {
    PROXY.missing_files(values)
}
