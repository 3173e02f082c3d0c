//! Gathers the facts of a round from Kubernetes and from the members. It uses only routes that every version of Ferrite has.

use std::collections::BTreeMap;
use std::net::IpAddr;

use bytes::Bytes;
use ferrite_controller::{Facts, Pod, Settings, Stage};
use ferrite_datadir::fault_marker::ONLY_COPY;
use ferrite_lifecycle::orders::SIZES;
use ferrite_membership::id::parse_id;
use ferrite_proto::MemberId;
use ferrite_supervisor::questions::ask_one;
use futures_util::future::{join_all, try_join_all};
use http::Method;
use serde_json::Value;

use super::api::{CLAIMS, ENDPOINT_SLICES, PODS, Resource, is_terminating, items, text};
use super::error::{ChartError, Result};
use super::release::{METRICS_PORT, PEER_PORT, Release, address, replicas};

/// The label with the revision of a pod's template.
pub const REVISION_LABEL: &str = "controller-revision-hash";

/// The objects of a release.
pub struct Objects {
    pub set: Value,
    pub pods: BTreeMap<usize, Value>,
    claims: BTreeMap<usize, Value>,
}

/// Reads objects one by one, because a role can allow a list only for the whole namespace.
async fn by_ordinal(
    release: &Release,
    resource: Resource,
    name: fn(&Release, usize) -> String,
) -> Result<BTreeMap<usize, Value>> {
    let all = try_join_all(
        (0..*SIZES.end())
            .map(|at| async move { release.api.get(resource, &name(release, at)).await }),
    )
    .await?;
    Ok(all
        .into_iter()
        .enumerate()
        .filter_map(|(at, it)| Some((at, it?)))
        .collect())
}

/// The pods of a release, by ordinal.
pub async fn read_pods(release: &Release) -> Result<BTreeMap<usize, Value>> {
    let mut pods = by_ordinal(release, PODS, Release::pod).await?;
    pods.retain(|_, it| it["metadata"]["labels"]["app"] == *release.name);
    Ok(pods)
}

impl Objects {
    pub async fn read(release: &Release, set: Value) -> Result<Objects> {
        let pods = read_pods(release).await?;
        let mut claims = by_ordinal(release, CLAIMS, Release::claim).await?;
        claims.retain(|_, it| !is_terminating(it) && it["spec"]["volumeName"].is_string());
        Ok(Objects { set, pods, claims })
    }

    /// Asks the members.
    pub async fn facts(
        &self,
        release: &Release,
        settings: &Settings,
        leader_zone: &str,
    ) -> Result<Facts> {
        let (status, preferred) = (
            &self.set["status"],
            &pods_in_zone(release, leader_zone).await?,
        );
        let pods = self.pods.iter().map(|(at, object)| async move {
            let mut pod = reported(object, &status["updateRevision"]);
            pod.is_in_leader_zone = preferred.contains(&pod.uid);
            if let Some(address) = address(object)
                && let Err(error) = ask(release, *at, address, &mut pod).await
                && pod.reason.is_empty()
            {
                pod.reason = error.to_string();
            }
            (*at, pod)
        });
        Ok(Facts {
            settings: settings.clone(),
            replicas: replicas(&self.set).min(*SIZES.end()),
            template: text(&status["updateRevision"]).to_owned(),
            is_template_released: self.set["spec"]["updateStrategy"]["type"] == "OnDelete"
                || status["currentRevision"] == status["updateRevision"],
            pods: join_all(pods).await.into_iter().collect(),
            claims: self
                .claims
                .iter()
                .map(|(at, it)| (*at, text(&it["metadata"]["uid"]).to_owned()))
                .collect(),
        })
    }
}

/// The UIDs of the pods in a zone. Endpoint slices tell it without a right to read nodes.
async fn pods_in_zone(release: &Release, zone: &str) -> Result<Vec<String>> {
    if zone.is_empty() {
        return Ok(Vec::new());
    }
    let query = format!(
        "?labelSelector=kubernetes.io%2Fservice-name%3D{}-peers",
        release.name
    );
    let slices = release
        .api
        .send(Method::GET, ENDPOINT_SLICES, &query, &Value::Null)
        .await?;
    let endpoints = items(&slices["items"]).flat_map(|it| items(&it["endpoints"]));
    Ok(endpoints
        .filter(|it| it["zone"] == zone)
        .map(|it| text(&it["targetRef"]["uid"]).to_owned())
        .collect())
}

/// What Kubernetes says about a pod.
fn reported(object: &Value, newest_revision: &Value) -> Pod {
    let (metadata, status) = (&object["metadata"], &object["status"]);
    let find = |list: &str, key: &str, name: &str| {
        items(&status[list])
            .find(|it| it[key] == name)
            .unwrap_or(&Value::Null)
    };
    let (init, member) = (
        find("initContainerStatuses", "name", "prepare"),
        find("containerStatuses", "name", "etcd"),
    );
    let exit_code = ["state", "lastState"]
        .into_iter()
        .find_map(|it| init[it]["terminated"]["exitCode"].as_i64());
    let last_end = [&member["state"], &member["lastState"]]
        .into_iter()
        .find_map(|it| it.get("terminated"));
    let last_words = last_end
        .filter(|_| member["state"]["running"].is_null())
        .map(|it| text(&it["message"]));
    let reasons = [
        &init["state"]["waiting"]["reason"],
        &member["state"]["waiting"]["reason"],
        &member["state"]["terminated"]["reason"],
        &find("conditions", "type", "PodScheduled")["message"],
    ];
    Pod {
        uid: text(&metadata["uid"]).to_owned(),
        template: text(&metadata["labels"][REVISION_LABEL]).to_owned(),
        is_current: metadata["labels"][REVISION_LABEL] == *newest_revision,
        is_stand_in: items(&metadata["ownerReferences"]).any(|it| it["kind"] == "ConfigMap"),
        is_terminating: is_terminating(object),
        stage: match exit_code {
            _ if member["state"]["running"].is_object() => Stage::Running,
            _ if init["state"]["running"].is_object() => Stage::Preparing,
            None | Some(0) => Stage::Stopped,
            Some(_) => Stage::PreparationFailed,
        },
        has_crashed: last_words.is_some(),
        is_ready: find("conditions", "type", "Ready")["status"] == "True",
        reason: reasons
            .into_iter()
            .find_map(Value::as_str)
            .unwrap_or_default()
            .to_owned()
            + last_words.map_or("", advice_after_crash),
        ..Pod::default()
    }
}

/// What the status adds for a member that has ended with this end of its log.
fn advice_after_crash(log: &str) -> &'static str {
    match log.contains(ONLY_COPY) {
        true => {
            ": its volume has writes that the other members lack, as after a restore of volumes with different ages. To give those writes up, delete its claim and the pod. To keep them, see docs/recover/kubernetes.md"
        }
        false => "",
    }
}

/// Adds what the member says about itself.
async fn ask(release: &Release, at: usize, address: IpAddr, pod: &mut Pod) -> Result<()> {
    let answer = ask_one(
        &release.http(address, PEER_PORT)?,
        &release.url(at, PEER_PORT),
        None,
    )
    .await
    .map_err(std::io::Error::other)?;
    // Another pod may have taken the address.
    if answer
        .joiner()
        .is_some_and(|it| !it.peer_urls.contains(&release.url(at, PEER_PORT)))
    {
        return Ok(());
    }
    pod.has_leader = answer.running().and_then(|it| it.role()?.leader).is_some();
    pod.answer = Some(answer);
    let (client, url) = (
        release.http(address, METRICS_PORT)?,
        release.url(at, METRICS_PORT),
    );
    let get = async |path| {
        client
            .request(&url, Method::GET, path, &[], Bytes::new())
            .await
            .map_err(|it| ChartError::Unreachable("its metrics", it))
    };
    read_metrics(&String::from_utf8_lossy(&get("/metrics").await?.body), pod);
    pod.serves = pod.has_leader && get("/readyz").await?.status.is_success();
    Ok(())
}

fn read_metrics(page: &str, pod: &mut Pod) {
    for series in page.lines().filter_map(|it| it.strip_suffix(" 1")) {
        let label = |name: &str| {
            let (_, rest) = series.split_once(&format!("{name}="))?;
            // The escapes of a label are a subset of JSON's.
            serde_json::Deserializer::from_str(rest)
                .into_iter::<String>()
                .next()?
                .ok()
        };
        let id = |name| parse_id(&label(name)?);
        match series.split('{').next().unwrap_or_default() {
            "etcd_server_has_leader" => pod.has_leader = true,
            "etcd_server_is_leader" => pod.is_leader = true,
            "etcd_server_id" => pod.member_id = id("server_id").unwrap_or(MemberId::NONE),
            "etcd_network_active_peers" => pod.links.extend(id("Remote")),
            "ferrite_member_waiting" => pod.reason = label("reason").unwrap_or_default(),
            _ => {}
        }
    }
}
