//! `kubernetes create-secret`: the job that creates the cluster secret of a release. It may neither read nor change a secret.

use ferrite_client::tls::secret;
use ferrite_salvage::log;
use http::{Method, StatusCode};
use serde_json::json;

use super::api::SECRETS;
use super::error::{ChartError, Result};
use super::release::Release;

pub async fn create(release: &Release) -> Result<()> {
    let name = format!("{}-cluster-secret", release.name);
    let record = release.state().await?.record;
    let has_cluster = record.is_some_and(|it| it.cluster_id.is_some());
    // With the labels of the release, a tool such as Argo CD would take the secret for its own, and delete it.
    let object = json!({
        "metadata": {"name": name, "labels": {"app": release.name}},
        "stringData": {"secret": format!("{}\n", secret::generate()?)},
    });
    // A new secret would lock out the members and clients of a cluster. A dry run only tells whether the old one exists.
    let query = if has_cluster { "?dryRun=All" } else { "" };
    let outcome = match release
        .api
        .send(Method::POST, SECRETS, query, &object)
        .await
    {
        Err(ChartError::Refused(StatusCode::CONFLICT, _)) => "exists",
        Err(error) => return Err(error),
        Ok(_) if has_cluster => return Err(ChartError::SecretMissing(name)),
        Ok(_) => "was created",
    };
    log::info(&format!("the secret {name} {outcome}"), &[]);
    Ok(())
}
