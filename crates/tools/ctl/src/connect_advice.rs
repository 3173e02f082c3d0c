//! Explains in one line why the connection to an endpoint failed, and what the user can do.

use ferrite_client::{ConnectCause, ConnectError};

/// Describes a failed connection attempt for the user.
pub fn explain(error: &ConnectError) -> String {
    let address = &error.address;
    let url = |tls: bool| match (error.is_unix, tls) {
        (false, true) => format!("https://{address}"),
        (false, false) => format!("http://{address}"),
        (true, true) => format!("unixs://{address}"),
        (true, false) => format!("unix://{address}"),
    };
    match error.cause {
        ConnectCause::InvalidAddress => format!("{address:?} is no endpoint: {}", error.reason),
        ConnectCause::UnknownHost => format!(
            "the host of {address} is unknown ({}): check its name in --endpoints",
            error.reason
        ),
        ConnectCause::Refused => format!(
            "nothing listens at {address}: check --endpoints, and that the member is running"
        ),
        ConnectCause::Timeout => format!(
            "{address} did not answer in time: check --endpoints, and the network or firewall in between"
        ),
        ConnectCause::ServerSpeaksTls => format!("{address} speaks TLS: use {}", url(true)),
        ConnectCause::ServerSpeaksPlaintext => {
            format!("{address} does not speak TLS: use {}", url(false))
        }
        ConnectCause::UnknownCa => format!(
            "the certificate of {address} is signed by an unknown CA: give the file of its CA with --cacert, or the secret of its cluster with --cluster-secret-file"
        ),
        ConnectCause::ExpiredCertificate => format!(
            "the certificate of {address} has expired or is not valid yet: renew it, or correct the clock of this machine"
        ),
        ConnectCause::WrongHost => format!(
            "the certificate of {address} is for other hosts ({}): use one of its names in --endpoints",
            detail(&error.reason, "x509: ")
        ),
        ConnectCause::ClientCertificate => match detail(&error.reason, "tls: ") {
            "certificate required" | "bad certificate" | "handshake failure" => format!(
                "{address} asks for a client certificate that it trusts: give one with --cert and --key"
            ),
            why => format!(
                "{address} rejects this client's certificate ({why}): give another one with --cert and --key"
            ),
        },
        ConnectCause::Other => format!("{address} cannot be connected: {}", error.reason),
    }
}

/// Returns the part of an error after the last `prefix`, without the quotes that enclose the whole error.
fn detail<'a>(reason: &'a str, prefix: &str) -> &'a str {
    let detail = reason.rsplit(prefix).next().unwrap_or(reason);
    detail.trim_end_matches('"')
}

/// Describes why a member did not answer.
pub fn reason(status: &ferrite_client::Status) -> String {
    match ferrite_client::connect_errors(status) {
        [] => ferrite_client::describe(status),
        errors => {
            let lines: Vec<String> = errors.iter().map(explain).collect();
            lines.join("; ")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::detail;

    #[test]
    fn the_detail_of_an_error_is_its_last_part() {
        let reason =
            "desc = \"error reading server preface: remote error: tls: expired certificate\"";
        assert_eq!(detail(reason, "tls: "), "expired certificate");
        assert_eq!(
            detail("x509: valid for a, not b", "x509: "),
            "valid for a, not b"
        );
    }
}
