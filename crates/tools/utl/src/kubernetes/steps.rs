//! Executes the steps of the controller.

use bytes::Bytes;
use ferrite_client::ferritepb::{AdmitRequest, ResizeRequest};
use ferrite_client::pb::MoveLeaderRequest;
use ferrite_controller::Step;
use http::{Method, StatusCode};
use serde_json::{Value, json};

use super::api::{PODS, STATEFUL_SETS, items};
use super::error::{ChartError, Result};
use super::leave;
use super::observe::{Objects, REVISION_LABEL};
use super::release::{CLIENT_PORT, PEER_PORT, Release, address, owner_references};

/// A step in words.
pub fn describe(release: &Release, step: &Step) -> String {
    match step {
        Step::ReleaseTemplate => "releasing the new template of the pods".to_owned(),
        Step::Delete(at) | Step::Evict(at) => format!("stopping {}", release.pod(*at)),
        Step::StandIn(at) => format!("starting the surplus voter {} again", release.pod(*at)),
        Step::Init => "bootstrapping the cluster".to_owned(),
        Step::Resize(voters) => format!("setting the size to {voters}"),
        Step::Leave(id) => format!("removing the member {id:x}"),
        Step::Admit(member) => format!("admitting {member}"),
        Step::AdmitPod(at) => format!("admitting {}", release.pod(*at)),
        Step::MoveLeader(_, id) => {
            format!("moving the leadership to {id:x}, which is in the preferred zone")
        }
    }
}

/// Executes a step that was decided for these objects.
pub async fn execute(release: &Release, objects: &Objects, step: &Step) -> Result<()> {
    let api = &release.api;
    let same_pod = |at| json!({"preconditions": {"uid": objects.pods.get(at).map(|it| &it["metadata"]["uid"])}});
    match step {
        // Pods below the partition are created from this revision. The partition itself belongs to Helm or Argo CD, and would
        // let Kubernetes stop every pod above an unhealthy one. Kubernetes does not document this use of the field. With a broken
        // image the controller does not start and makes no patch, so a deleted pod returns with the old template.
        Step::ReleaseTemplate => {
            let patch =
                json!({"status": {"currentRevision": objects.set["status"]["updateRevision"]}});
            api.send(
                Method::PATCH,
                STATEFUL_SETS,
                &format!("/{}/status", release.name),
                &patch,
            )
            .await?;
        }
        Step::Delete(at) => drop(
            api.send_at_once(
                Method::DELETE,
                PODS,
                &format!("/{}", release.pod(*at)),
                &same_pod(at),
            )
            .await?,
        ),
        Step::Evict(at) => {
            let name = release.pod(*at);
            let eviction = json!({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": name}, "deleteOptions": same_pod(at)});
            api.send_at_once(Method::POST, PODS, &format!("/{name}/eviction"), &eviction)
                .await?;
        }
        Step::StandIn(at) => {
            let pod = stand_in(release, &objects.set, &release.anchor().await?, *at);
            match api.send(Method::POST, PODS, "", &pod).await {
                Err(ChartError::Refused(StatusCode::FORBIDDEN, reason)) => {
                    return Err(ChartError::NoStandIn(reason, at + 1));
                }
                other => drop(other?),
            }
        }
        Step::Init => init(release, objects).await?,
        Step::Resize(voters) => drop(
            release
                .client()
                .await?
                .lifecycle()
                .resize(ResizeRequest {
                    voters: *voters as u32,
                })
                .await?,
        ),
        Step::Leave(id) => leave::remove(&release.client().await?, id.0).await?,
        Step::Admit(member) => admit(release, member.clone()).await?,
        Step::AdmitPod(at) => admit(release, release.url(*at, PEER_PORT)).await?,
        Step::MoveLeader(at, id) => {
            let leader = release.client().await?.at(&release.url(*at, CLIENT_PORT))?;
            leader
                .maintenance()
                .move_leader(MoveLeaderRequest { target_id: id.0 })
                .await?;
        }
    }
    Ok(())
}

async fn admit(release: &Release, member: String) -> Result<()> {
    let mut service = release.client().await?.lifecycle();
    service.admit(AdmitRequest { member }).await?;
    Ok(())
}

async fn init(release: &Release, objects: &Objects) -> Result<()> {
    let Some(address) = objects.pods.get(&0).and_then(address) else {
        return Ok(());
    };
    let (client, url) = (
        release.http(address, CLIENT_PORT)?,
        release.url(0, CLIENT_PORT),
    );
    let reply = client
        .request(&url, Method::POST, "/ferrite/init", &[], Bytes::new())
        .await;
    let reply = reply.map_err(|error| ChartError::Unreachable("the first pod", error))?;
    match reply.status.is_success() {
        true => Ok(()),
        false => Err(ChartError::Refused(
            reply.status,
            String::from_utf8_lossy(&reply.body).trim_end().to_owned(),
        )),
    }
}

/// The pod that the stateful set would create. Its name excludes that one, and its owner keeps the set from adopting it.
fn stand_in(release: &Release, set: &Value, owner: &Value, at: usize) -> Value {
    let mut pod = set["spec"]["template"].clone();
    let metadata = &mut pod["metadata"];
    metadata["name"] = release.pod(at).into();
    metadata["ownerReferences"] = owner_references(owner);
    metadata["labels"][REVISION_LABEL] = set["status"]["updateRevision"].clone();
    metadata["labels"]["statefulset.kubernetes.io/pod-name"] = release.pod(at).into();
    metadata["labels"]["apps.kubernetes.io/pod-index"] = at.to_string().into();
    let spec = &mut pod["spec"];
    spec["hostname"] = release.pod(at).into();
    spec["subdomain"] = set["spec"]["serviceName"].clone();
    let data = json!({"name": "data", "persistentVolumeClaim": {"claimName": release.claim(at)}});
    spec["volumes"] = items(&spec["volumes"]).cloned().chain([data]).collect();
    pod
}
