//! Chooses the hosts of S3 and STS as the AWS command line does. `object_store` knows only the domain `amazonaws.com`.

use url::{Host, Url};

use super::environment::{Environment, Invalid, check, is_plain_http};

/// The variables with the URL of S3, by precedence.
pub const ENDPOINTS: [&str; 3] = ["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT"];
/// The variables with the region, by precedence.
pub const REGIONS: [&str; 2] = ["AWS_REGION", "AWS_DEFAULT_REGION"];
/// The variable that holds `s3.addressing_style` of the profile.
pub const STYLE: &str = "AWS_ADDRESSING_STYLE";
/// The setting of `object_store` for an endpoint whose host begins with the bucket.
const VIRTUAL_HOST: &str = "AWS_VIRTUAL_HOSTED_STYLE_REQUEST";
const STS: &str = "AWS_ENDPOINT_URL_STS";

/// Sets the URL at which a web identity gets its keys, if one is configured for STS or for all services.
pub fn choose_sts<'a>(
    environment: &mut Environment,
    of_profile: impl Fn(&str) -> Option<&'a str>,
) -> Result<(), Invalid> {
    let is_used = environment.get("AWS_WEB_IDENTITY_TOKEN_FILE").is_some()
        && environment.get("AWS_ACCESS_KEY_ID").is_none();
    let configured = (environment.first(&[STS, "AWS_ENDPOINT_URL"]))
        .or(of_profile("sts.endpoint_url"))
        .or(of_profile("endpoint_url"));
    match configured.filter(|_| is_used).map(str::to_owned) {
        Some(url) if is_plain_http(&url) => {
            return Err(Invalid(format!(
                "the token of a web identity is not sent to {url}: set {STS} to a URL with https://"
            )));
        }
        Some(url) => {
            check(STS, &url).map_err(|reason| Invalid(format!("the endpoint of STS: {reason}")))?;
            environment.set(STS, &url);
        }
        None => {}
    }
    Ok(())
}

/// Sets the variables of the endpoints for the region and the addressing style.
pub fn choose(environment: &mut Environment, bucket: &str) -> Result<(), Invalid> {
    let style = environment.get(STYLE).map(str::to_ascii_lowercase);
    let mut is_virtual = match style.as_deref() {
        Some("virtual") => true,
        None | Some("auto" | "path") => false,
        Some(_) => {
            return Err(Invalid(
                "s3.addressing_style must be path, virtual or auto".to_owned(),
            ));
        }
    };
    let region = environment
        .first(&REGIONS)
        .unwrap_or("us-east-1")
        .to_owned();
    let is_china = region.starts_with("cn-");
    let domain = if is_china {
        "amazonaws.com.cn"
    } else {
        "amazonaws.com"
    };
    if is_china && environment.get(STS).is_none() {
        environment.set(STS, &format!("https://sts.{region}.{domain}"));
    }
    let endpoint = match environment.first(&ENDPOINTS) {
        // The user has already chosen the form of this URL.
        Some(_) if !is_virtual || environment.get(VIRTUAL_HOST).is_some() => return Ok(()),
        Some(endpoint) => endpoint.to_owned(),
        None if !region
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || c == '-') =>
        {
            return Err(Invalid(format!(
                "{region:?} is not a region such as eu-west-1"
            )));
        }
        None if !is_china && !is_virtual || environment.is("AWS_S3_EXPRESS", "true") => {
            return Ok(());
        }
        None => format!("https://s3.{region}.{domain}"),
    };
    is_virtual |= environment.is(VIRTUAL_HOST, "true");
    let hosted = with_bucket(&endpoint, bucket).filter(|_| is_virtual);
    environment.set(VIRTUAL_HOST, &hosted.is_some().to_string());
    environment.set(ENDPOINTS[0], &hosted.unwrap_or(endpoint));
    Ok(())
}

/// Puts the bucket before the host. That is impossible with an IP address, and no certificate covers a bucket with a dot.
fn with_bucket(endpoint: &str, bucket: &str) -> Option<String> {
    let mut url = Url::parse(endpoint).ok()?;
    let is_valid =
        |c| matches!(c, 'a'..='z' | '0'..='9' | '-') || c == '.' && url.scheme() == "http";
    let host = match url.host()? {
        Host::Domain(host) if bucket.chars().all(is_valid) => format!("{bucket}.{host}"),
        _ => return None,
    };
    url.set_host(Some(&host)).ok()?;
    Some(url.as_str().trim_end_matches('/').to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_endpoint_for_all_services_is_that_of_sts_too() {
        for (variable, key, expected) in [
            (
                "AWS_ENDPOINT_URL",
                "sts.endpoint_url",
                Some("https://variable"),
            ),
            (
                "AWS_ENDPOINT_URL_S3",
                "endpoint_url",
                Some("https://profile"),
            ),
            ("AWS_ENDPOINT_URL_S3", "s3.endpoint_url", None),
        ] {
            let mut environment = Environment::default();
            environment.set("AWS_WEB_IDENTITY_TOKEN_FILE", "token");
            environment.set(variable, "https://variable");
            choose_sts(&mut environment, |it| {
                (it == key).then_some("https://profile")
            })
            .expect("valid settings");
            assert_eq!(environment.get(STS), expected);
        }
    }

    #[test]
    fn the_host_follows_from_the_region_and_the_addressing_style() {
        #[rustfmt::skip]
        let rows = [
            ("cn-north-1", "", "", "b", "https://s3.cn-north-1.amazonaws.com.cn"),
            ("cn-north-1", "", "virtual", "b", "https://b.s3.cn-north-1.amazonaws.com.cn"),
            ("eu-west-1", "", "Virtual", "b", "https://b.s3.eu-west-1.amazonaws.com"),
            ("eu-west-1", "", "virtual", "a.b", "https://s3.eu-west-1.amazonaws.com"),
            ("", "https://s3.example:9000/", "virtual", "b", "https://b.s3.example:9000"),
            ("", "https://s3.example", "path", "b", "https://s3.example"),
            ("", "http://127.0.0.1", "virtual", "b", "http://127.0.0.1"),
        ];
        for (region, endpoint, style, bucket, expected) in rows {
            let mut environment = Environment::default();
            environment.set("AWS_REGION", region);
            environment.set("AWS_ENDPOINT_URL", endpoint);
            environment.set(STYLE, style);
            choose(&mut environment, bucket).expect("valid settings");
            assert_eq!(environment.first(&ENDPOINTS), Some(expected));
            assert_eq!(
                environment.is(VIRTUAL_HOST, "true"),
                expected.contains("//b.")
            );
            assert_eq!(environment.get(STS).is_some(), region == "cn-north-1");
        }
    }
}
