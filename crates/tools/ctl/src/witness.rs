//! Finds the state of witnesses.

use std::sync::Arc;

use ferrite_client::tls::ClientTls;
use ferrite_client::{metrics, survey};
use ferrite_diagnosis::Witness;
use futures_util::future::join_all;

/// Asks the members at these endpoints and the witnesses themselves. Without a witness, it sends no request.
pub async fn observe(
    mut witnesses: Vec<Witness>,
    endpoints: impl Iterator<Item = &String>,
    tls: Option<Arc<ClientTls>>,
) -> Vec<Witness> {
    if witnesses.is_empty() {
        return witnesses;
    }
    let tls = tls.as_deref();
    let reports = endpoints.map(async |at| Some((metrics::report(at, tls).await?, at)));
    for (report, endpoint) in join_all(reports).await.into_iter().flatten() {
        for witness in &mut witnesses {
            witness.add_report(endpoint, &report);
        }
    }
    for witness in &mut witnesses {
        if let Some(report) = survey::own_report(witness, tls).await {
            witness.add_own_report(&report);
        }
    }
    witnesses
}
