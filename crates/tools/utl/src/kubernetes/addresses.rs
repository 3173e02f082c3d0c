//! Tells each pod the addresses of the others, because DNS keeps old ones in its cache.

use std::collections::BTreeMap;
use std::time::Duration;

use ferrite_salvage::log;
use futures_util::future::join_all;
use http::{Method, StatusCode};
use serde_json::{Value, json};

use super::PAUSE;
use super::api::{PODS, is_terminating};
use super::error::{ChartError, Result};
use super::observe::read_pods;
use super::release::{Release, address};

/// The annotation that a pod mounts as its `--peer-hosts-file`. The kubelet writes it at once, unlike a config map.
const HOSTS_ANNOTATION: &str = "ferrite/hosts";
/// After this time a new pod starts with DNS alone.
const ANNOUNCEMENT_TIMEOUT: Duration = Duration::from_secs(10);

/// Writes the addresses of these pods to each of them. That fails for a pod to which another process has written since.
pub async fn publish(release: &Release, pods: &BTreeMap<usize, Value>) -> Result<()> {
    let lines = pods
        .iter()
        .filter_map(|(at, it)| Some(format!("{} {}\n", address(it)?, release.host(*at))));
    let hosts: &String = &lines.collect();
    let outdated = pods.iter().filter(|(_, it)| {
        !is_terminating(it) && it["metadata"]["annotations"][HOSTS_ANNOTATION] != *hosts
    });
    let patches = outdated.map(|(at, it)| async move {
        let patch = json!({"metadata": {"resourceVersion": it["metadata"]["resourceVersion"], "annotations": {HOSTS_ANNOTATION: hosts}}});
        let name = format!("/{}", release.pod(*at));
        release.api.send(Method::PATCH, PODS, &name, &patch).await.map(drop)
    });
    join_all(patches).await.into_iter().collect()
}

/// Publishes the address of a new pod, which so needs no controller.
pub async fn announce(release: &Release, own: usize) {
    let attempts = async {
        loop {
            let pods = read_pods(release).await?;
            // Of two pods that each wait for their own address, the later one sees both.
            if pods.get(&own).and_then(address).is_some() {
                match publish(release, &pods).await {
                    Err(ChartError::Refused(StatusCode::CONFLICT | StatusCode::NOT_FOUND, _)) => {}
                    outcome => return outcome,
                }
            }
            tokio::time::sleep(PAUSE).await;
        }
    };
    let outcome = tokio::time::timeout(ANNOUNCEMENT_TIMEOUT, attempts).await;
    if let Err(error) = outcome.unwrap_or_else(|late| Err(ChartError::Io(late.into()))) {
        log::warn(
            &format!("the other pods learn this address from the controller or from DNS: {error}"),
            &[],
        );
    }
}
