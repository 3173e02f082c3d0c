//! `member …`.

use ferrite_cli::program::Invocation;
use ferrite_client::status::plain_name;
use ferrite_client::{check_peer_urls, pb};

use super::{Words, one_word, serializable, text};
use crate::console;
use crate::exit::{self, Failure};
use crate::go_text::{parse_uint, quote};
use crate::output::OutputFormat;
use crate::session::Session;
use ferrite_cli::flags::ParsedFlags;

fn id(words: &Words) -> Result<u64, Failure> {
    let word = one_word(words, "member ID is not provided")?;
    parse_uint(&word, 16)
        .map_err(|e| Failure::args(format!("bad member ID arg ({e}), expecting ID in Hex")))
}

fn peer_urls(values: &ParsedFlags) -> Result<Vec<String>, Failure> {
    let urls = values.list("peer-urls");
    if urls.is_empty() {
        return Err(Failure::args("member peer urls not provided"));
    }
    Ok(urls)
}

/// Rejects URLs that a member could not parse, before any request is sent.
fn validate_peer_urls(urls: &[String]) -> Result<(), Failure> {
    check_peer_urls(urls).map_err(|why| Failure::new(exit::ERROR, why))
}

/// Parses the member's name and builds the request of `member add`.
fn add_request(
    values: &ParsedFlags,
    words: &Words,
) -> Result<(String, pb::MemberAddRequest), Failure> {
    let [name] = words else {
        if words.is_empty() {
            return Err(Failure::args("member name not provided"));
        }
        let mut message = "too many arguments".to_owned();
        for word in words.iter().map(|w| text(w)) {
            if word.to_lowercase().starts_with("http") {
                message.push_str(&format!(", did you mean --peer-urls={word}"));
            }
        }
        return Err(Failure::args(message));
    };
    let request = pb::MemberAddRequest {
        peer_urls: peer_urls(values)?,
        is_learner: values.bool("learner"),
    };
    Ok((text(name), request))
}

/// `member add`.
pub async fn add(call: &Invocation) -> Result<(), Failure> {
    let (name, request) = add_request(&call.values, &call.words)?;
    let session = &Session::open(call)?;
    let client = session.client().await?;
    validate_peer_urls(&request.peer_urls)?;
    let response = client.cluster().member_add(request).await?.into_inner();
    session.printer.member_add(&response)?;
    if session.printer.form != OutputFormat::Simple {
        return Ok(());
    }
    let new = response.member.as_ref().map_or(0, |m| m.id);
    let cluster: Vec<String> = response
        .members
        .iter()
        .flat_map(|member| {
            let name = if member.id == new {
                &name[..]
            } else {
                plain_name(member)
            };
            member
                .peer_urls
                .iter()
                .map(move |url| format!("{name}={url}"))
        })
        .collect();
    let quoted = |text: &str| quote(text.as_bytes());
    console::out(
        format!(
            "\nETCD_NAME={}\nETCD_INITIAL_CLUSTER={}\nETCD_INITIAL_ADVERTISE_PEER_URLS={}\nETCD_INITIAL_CLUSTER_STATE=\"existing\"\n",
            quoted(&name),
            quoted(&cluster.join(",")),
            quoted(&session.values.list("peer-urls").join(",")),
        )
        .as_bytes(),
    );
    Ok(())
}

/// `member remove`.
pub async fn remove(call: &Invocation) -> Result<(), Failure> {
    let request = pb::MemberRemoveRequest {
        id: id(&call.words)?,
    };
    let session = &Session::open(call)?;
    let client = session.client().await?;
    let r = client.cluster().member_remove(request).await?.into_inner();
    session.printer.member_change(
        "removed from",
        request.id,
        r.header.as_ref(),
        &r.members,
        &r,
    )
}

/// `member update`.
pub async fn update(call: &Invocation) -> Result<(), Failure> {
    let request = pb::MemberUpdateRequest {
        id: id(&call.words)?,
        peer_urls: peer_urls(&call.values)?,
    };
    let session = &Session::open(call)?;
    let client = session.client().await?;
    validate_peer_urls(&request.peer_urls)?;
    let id = request.id;
    let r = client.cluster().member_update(request).await?.into_inner();
    session
        .printer
        .member_change("updated in", id, r.header.as_ref(), &r.members, &r)
}

/// `member promote`.
pub async fn promote(call: &Invocation) -> Result<(), Failure> {
    let request = pb::MemberPromoteRequest {
        id: id(&call.words)?,
    };
    let session = &Session::open(call)?;
    let client = session.client().await?;
    let r = client.cluster().member_promote(request).await?.into_inner();
    session
        .printer
        .member_change("promoted in", request.id, r.header.as_ref(), &r.members, &r)
}

/// `member list`.
pub async fn list(call: &Invocation) -> Result<(), Failure> {
    let request = pb::MemberListRequest {
        linearizable: !serializable(&call.values.text("consistency"))?,
    };
    let session = &Session::open(call)?;
    let client = session.client().await?;
    let response = client.cluster().member_list(request).await?;
    session.printer.member_list(response.get_ref())
}
