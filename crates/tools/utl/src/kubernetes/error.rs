//! Why a command of the chart has failed.

use ferrite_client::{Status, describe};
use http::StatusCode;

use crate::error::{ERROR, Error, Failure};

pub type Result<T, E = ChartError> = std::result::Result<T, E>;

/// A refusal or a failure.
#[derive(Debug, thiserror::Error)]
pub enum ChartError {
    #[error("this command runs in a pod of the Helm chart, and finds no {0}")]
    OutsidePod(String),
    #[error("{0:?} is no pod of the stateful set {1}")]
    UnknownPod(String, String),
    #[error("cannot reach {0}: {1}")]
    Unreachable(&'static str, ferrite_peer::FetchError),
    #[error("{0}: {1}")]
    Refused(StatusCode, String),
    #[error("the record or a response of Kubernetes is invalid: {0}")]
    Json(#[from] serde_json::Error),
    #[error("{}", describe(.0))]
    Call(#[from] Status),
    #[error("there is no snapshot {0:?}; the volume has {1:?}")]
    NoSnapshot(String, Vec<String>),
    #[error(
        "{later} does not descend from {earlier}, so the cluster may have lost its data; set restore.snapshot to one of these names"
    )]
    Unaccepted { earlier: String, later: String },
    #[error(
        "the volume needs room for two snapshots, and lacks {0} bytes; raise snapshots.storage.size"
    )]
    NoRoom(u64),
    #[error("the member has not left the cluster, so the controller takes over: {0}")]
    StillMember(String),
    #[error("the API server of Kubernetes has asked for a pause")]
    Throttled,
    #[error(
        "this controller is idle: the stateful set is missing, or belongs to another revision of the release. If this lasts, the new controller does not run: kubectl get pods -l app={0}-controller"
    )]
    OtherRevision(String),
    #[error(
        "{0}. Let Kubernetes run the pod, with at least --set members={1}. Or let the controller create pods, with --set rbac.createPods=true"
    )]
    NoStandIn(String, usize),
    #[error(
        "this release has a cluster, and the secret {0} is missing. If the release had other certificates, set those values again. Otherwise create the secret from your copy; see docs/recover/kubernetes.md"
    )]
    SecretMissing(String),
    #[error("the pod is terminating")]
    Terminated,
    #[error("{}", .0.message)]
    Command(Failure),
    #[error(transparent)]
    Tls(#[from] ferrite_client::tls::TlsError),
    #[error(transparent)]
    Endpoint(#[from] ferrite_client::ConfigError),
    #[error(transparent)]
    File(#[from] Error),
    #[error(transparent)]
    Io(#[from] std::io::Error),
}

impl From<Failure> for ChartError {
    fn from(failure: Failure) -> Self {
        ChartError::Command(failure)
    }
}

impl From<ChartError> for Failure {
    fn from(error: ChartError) -> Self {
        match error {
            ChartError::Command(failure) => failure,
            other => Failure::new(ERROR, other.to_string()),
        }
    }
}
