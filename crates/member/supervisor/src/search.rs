//! Runs a [`Search`] on the network. Each question is sent as soon as its URL is known, so that silent addresses cost one timeout.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use ferrite_lifecycle::answer::Answer;
use ferrite_lifecycle::join::search::{Found, Greeting, Search};
use ferrite_net::{join_host_port, srv};
use ferrite_node::Config;
use ferrite_node::background::versions::MEMBER_REQUEST_TIMEOUT;
use ferrite_node::config::Seed;
use ferrite_peer::PeerUrl;
use futures_util::stream::{self, BoxStream, FuturesUnordered, SelectAll};
use futures_util::{FutureExt as _, StreamExt as _};
use tokio::sync::Notify;
use tokio::time::timeout;

use crate::questions::{ask_one, client};

/// Most addresses of one name that are asked.
const ADDRESSES_MAX: usize = 64;
/// Time that is left to one source of addresses once an address from the other has answered for the name.
const GRACE: Duration = Duration::from_millis(300);

enum Event {
    /// A seed stands for these URLs.
    Urls(Vec<String>),
    SeedAnswer(String, Answer),
    Answer(String, Answer),
}

/// Asks at the addresses of `--join` and at the URLs of `search`, and then at those that the answers name.
pub(crate) async fn run(config: &Config, mut search: Search) -> Found {
    let mut running = SelectAll::new();
    for seed in config.join.iter().flat_map(|join| &join.seeds) {
        match PeerUrl::parse(&seed.url) {
            Ok(url) if url.socket_path().is_none() && !is_address(&url) => {
                running.push(ask_name(config, seed, url))
            }
            _ => search.add_seeds(vec![seed.url.clone()]),
        }
    }
    loop {
        while let Some((url, greeting)) = search.next_question() {
            running.push(
                async move {
                    let answer = ask(config, &url, greeting, None).await;
                    Event::Answer(url, answer)
                }
                .into_stream()
                .boxed(),
            );
        }
        if search.is_decided() {
            return search.finish();
        }
        match running.next().await {
            None => return search.finish(),
            Some(Event::Urls(urls)) => search.add_seeds(urls),
            Some(Event::SeedAnswer(url, answer)) => search.record_seed(url, answer),
            Some(Event::Answer(url, answer)) => search.record(url, answer),
        }
    }
}

fn is_address(url: &PeerUrl) -> bool {
    url.host().parse::<IpAddr>().is_ok()
}

fn with_host(url: &PeerUrl, host_port: impl std::fmt::Display) -> String {
    format!(
        "{}://{host_port}",
        if url.is_tls() { "https" } else { "http" }
    )
}

/// Asks at the addresses that `--peer-hosts-file` and DNS have for a name.
fn ask_name<'a>(config: &'a Config, seed: &'a Seed, url: PeerUrl) -> BoxStream<'a, Event> {
    let listed = config.dialer.0.listed_addresses(&url);
    let by_file = ask_each(config, &url, &listed);
    let by_dns = async move {
        match look_up(seed, &url).await {
            Lookup::Addresses(mut addresses) => {
                addresses.retain(|it| !listed.contains(it));
                ask_each(config, &url, &addresses)
            }
            Lookup::Ended(event) => stream::iter([event]).boxed(),
        }
    };
    let limited = |events: BoxStream<'a, Event>, own: Arc<Notify>, other: Arc<Notify>| {
        let end = other.notified_owned().then(|()| tokio::time::sleep(GRACE));
        events.take_until(end).inspect(move |event| {
            if matches!(event, Event::SeedAnswer(_, answer) if stands_for(config, seed, answer)) {
                own.notify_one();
            }
        })
    };
    let (file_answered, dns_answered) = (Arc::default(), Arc::default());
    stream::select(
        limited(
            by_file,
            Arc::clone(&file_answered),
            Arc::clone(&dns_answered),
        ),
        limited(by_dns.flatten_stream().boxed(), dns_answered, file_answered),
    )
    .boxed()
}

/// Whether an answer is enough for a seed. Under a name that members share, the own answer leads to no other member.
fn stands_for(config: &Config, seed: &Seed, answer: &Answer) -> bool {
    match answer.joiner() {
        Some(it) if it.peer_urls == config.peer_urls => it.peer_urls.contains(&seed.url),
        _ => !matches!(answer, Answer::Silent(_)),
    }
}

fn ask_each<'a>(
    config: &'a Config,
    url: &PeerUrl,
    addresses: &[SocketAddr],
) -> BoxStream<'a, Event> {
    let questions = addresses
        .iter()
        .take(ADDRESSES_MAX)
        .map(|address| ask_at(config, url.clone(), *address));
    questions.collect::<FuturesUnordered<_>>().boxed()
}

/// What DNS says about a seed.
enum Lookup {
    Addresses(Vec<SocketAddr>),
    /// The name has SRV records, or is unknown.
    Ended(Event),
}

/// The two lookups run together. The addresses may come from the hosts file while the name server is down.
async fn look_up(seed: &Seed, url: &PeerUrl) -> Lookup {
    let records = async {
        let service = seed
            .may_have_srv
            .then(|| srv::service_name("etcd-server", "", url.is_tls()))?;
        let found = timeout(MEMBER_REQUEST_TIMEOUT, srv::lookup(&service, url.host())).await;
        found.ok()?.ok().filter(|records| !records.is_empty())
    };
    let host = join_host_port(url.host(), url.port());
    let (records, addresses) = tokio::join!(
        records,
        timeout(MEMBER_REQUEST_TIMEOUT, ferrite_net::resolve(&host))
    );
    if let Some(records) = records {
        let urls = records.iter().map(|it| {
            with_host(
                url,
                join_host_port(it.target.trim_end_matches('.'), it.port),
            )
        });
        return Lookup::Ended(Event::Urls(urls.collect()));
    }
    let found = addresses
        .unwrap_or_else(|late| Err(late.into()))
        .map(Lookup::Addresses);
    found.unwrap_or_else(|error| {
        Lookup::Ended(Event::SeedAnswer(
            format!("--join={}", seed.url),
            Answer::Silent(error.to_string()),
        ))
    })
}

/// Asks at one address of a name. The certificate there may be valid for the name or for the address.
async fn ask_at(config: &Config, url: PeerUrl, address: SocketAddr) -> Event {
    let mut urls = [url.to_string(), with_host(&url, address)];
    // Each failed handshake is a warning in the other member's log, so begin with what the own certificate must have.
    if config
        .peer_urls
        .iter()
        .any(|own| PeerUrl::parse(own).is_ok_and(|own| is_address(&own)))
    {
        urls.reverse();
    }
    let began = tokio::time::Instant::now();
    let mut answer = ask(config, &urls[0], Greeting::Flag, Some(address)).await;
    if url.is_tls()
        && matches!(answer, Answer::Silent(_))
        && began.elapsed() < MEMBER_REQUEST_TIMEOUT
    {
        answer = ask(config, &urls[1], Greeting::Flag, Some(address)).await;
    }
    // The search asks again at the advertised URL, for which the certificate must be valid too.
    Event::SeedAnswer(format!("{url} ({address})"), answer)
}

async fn ask(
    config: &Config,
    url: &str,
    greeting: Greeting,
    address: Option<SocketAddr>,
) -> Answer {
    let client = address
        .into_iter()
        .fold(client(config, MEMBER_REQUEST_TIMEOUT), |client, address| {
            client.at(address)
        });
    let digest = config.join.as_ref().and_then(|join| match greeting {
        Greeting::None => None,
        Greeting::Urls => Some("-".to_owned()),
        Greeting::Flag => Some(join.digest()),
    });
    let own_urls = digest.map(|digest| format!("{digest} {}", config.peer_urls.join(",")));
    ask_one(&client, url, own_urls.as_deref())
        .await
        .unwrap_or_else(Answer::Silent)
}
