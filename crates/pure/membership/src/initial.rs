//! The `--initial-cluster` flag, and the checks before a member bootstraps or joins a cluster. The messages are
//! etcd's.

use std::collections::{BTreeMap, BTreeSet};

use ferrite_go_text::address::split_host_port;
use ferrite_go_text::url::UrlParts;

use crate::error::Error;

/// Compares two lists of URLs and returns how they differ. May resolve names.
pub type SameUrls<'a> = dyn FnMut(&[String], &[String]) -> Result<(), String> + 'a;

/// Splits `name=url,name=url,…` into pairs, in their order.
pub fn parse_initial_cluster(flag: &str) -> Result<Vec<(String, String)>, Error> {
    let pairs: Vec<(String, String)> = flag
        .split(',')
        .filter(|part| !part.is_empty())
        .map(|part| {
            let (name, url) = part.split_once('=').unwrap_or((part, ""));
            (name.to_owned(), url.to_owned())
        })
        .collect();
    group(&pairs).map_err(|error| {
        let bare = flag
            .split(',')
            .find(|part| !part.is_empty() && !part.contains('='));
        match (error, bare) {
            (Error::Config(text), Some(part)) => Error::Config(format!(
                "{text} ({part:?} is no member: name=URL is wanted)"
            )),
            (error, _) => error,
        }
    })?;
    Ok(pairs)
}

/// Groups the URLs by member name. They are checked and sorted.
pub(crate) fn group(pairs: &[(String, String)]) -> Result<BTreeMap<String, Vec<String>>, Error> {
    let mut members: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for (name, url) in pairs {
        members
            .entry(name.clone())
            .or_default()
            .push(check_url(url)?);
    }
    for urls in members.values_mut() {
        urls.sort_unstable();
    }
    Ok(members)
}

/// Checks a peer URL as etcd does. Returns it with its scheme in lower case.
pub fn check_url(text: &str) -> Result<String, Error> {
    let text = text.trim();
    let (scheme, rest) = text.split_once("://").unwrap_or_default();
    let mut url = UrlParts::after_scheme(rest);
    url.scheme = scheme.to_ascii_lowercase();
    // A port that is no number gets the message for a missing one.
    if split_host_port(url.host).is_some_and(|(_, port)| !port.bytes().all(|b| b.is_ascii_digit()))
    {
        url.host = "";
    }
    url.check_member(text).map_err(Error::Config)?;
    Ok(format!("{}://{rest}", url.scheme))
}

/// Whether two lists contain the same URLs as text, in any order.
pub fn same_urls(first: &[String], second: &[String]) -> Result<(), String> {
    let quoted = |urls: &[String]| {
        let quoted: Vec<String> = urls.iter().map(|url| format!("{url:?}")).collect();
        format!("[{}]", quoted.join(" "))
    };
    if first.len() != second.len() {
        return Err(format!("len({}) != len({})", quoted(first), quoted(second)));
    }
    let (mut left, mut right) = (first.to_vec(), second.to_vec());
    left.sort_unstable();
    right.sort_unstable();
    match left.iter().zip(&right).find(|(a, b)| a != b) {
        None => Ok(()),
        Some((a, b)) => Err(format!("resolved urls: {a:?} != {b:?}")),
    }
}

/// Formats the members as a sorted list `name=url,…`, as in etcd's messages.
fn print(members: &BTreeMap<String, Vec<String>>) -> String {
    let mut pairs: Vec<String> = members
        .iter()
        .flat_map(|(name, urls)| urls.iter().map(move |url| format!("{name}={url}")))
        .collect();
    pairs.sort_unstable();
    pairs.join(",")
}

/// The checks of a bootstrap member: the list contains it, its advertised URLs are the listed ones, and no URL occurs
/// twice. `same` compares lists of URLs and may resolve names.
pub fn verify_bootstrap(
    name: &str,
    pairs: &[(String, String)],
    advertised: &[String],
    same: &mut SameUrls<'_>,
) -> Result<(), Error> {
    let members = group(pairs)?;
    let listed = local(name, &members)?;
    let mut advertised_sorted = advertised.to_vec();
    advertised_sorted.sort_unstable();
    if let Err(why) = same(&advertised_sorted, listed) {
        return Err(Error::Config(mismatch(
            name,
            listed,
            advertised,
            &advertised_sorted,
            &why,
        )));
    }
    no_duplicates(&members)
}

/// The checks of a joining member: the list contains it, and no URL occurs twice.
pub fn verify_join(name: &str, pairs: &[(String, String)]) -> Result<(), Error> {
    let members = group(pairs)?;
    local(name, &members)?;
    no_duplicates(&members)
}

fn local<'a>(
    name: &str,
    members: &'a BTreeMap<String, Vec<String>>,
) -> Result<&'a Vec<String>, Error> {
    members.get(name).ok_or_else(|| {
        Error::Config(format!(
            "couldn't find local name {name:?} in the initial cluster configuration"
        ))
    })
}

fn no_duplicates(members: &BTreeMap<String, Vec<String>>) -> Result<(), Error> {
    let mut seen = BTreeSet::new();
    if members.values().flatten().all(|url| seen.insert(url)) {
        return Ok(());
    }
    Err(Error::Config(format!(
        "initial cluster {} has duplicate url",
        print(members)
    )))
}

fn mismatch(
    name: &str,
    listed: &[String],
    advertised: &[String],
    sorted: &[String],
    why: &str,
) -> String {
    let advertised_text = sorted.join(",");
    let missing: Vec<String> = listed
        .iter()
        .filter(|url| !advertised.contains(url))
        .map(|url| format!("{name}={url}"))
        .collect();
    if !missing.is_empty() {
        return format!(
            "--initial-cluster has {} but missing from --initial-advertise-peer-urls={advertised_text} ({why})",
            missing.join(",")
        );
    }
    let advertised_map = print(&BTreeMap::from([(name.to_owned(), advertised.to_vec())]));
    let missing: Vec<&str> = sorted
        .iter()
        .filter(|url| !listed.contains(url))
        .map(String::as_str)
        .collect();
    if !missing.is_empty() {
        return format!(
            "--initial-advertise-peer-urls has {} but missing from --initial-cluster={advertised_map}",
            missing.join(",")
        );
    }
    format!(
        "failed to resolve {advertised_text} to match --initial-cluster={advertised_map} ({why})"
    )
}
