//! Runs a witness, on one thread.

use std::sync::Arc;

use ferrite_node::recovery::witness::RecoveredWitness;
use ferrite_node::witness::{End, WitnessNode};
use ferrite_node::{Config, hex};

use super::early_probes::Probes;
use super::restart::Program;
use super::{Outcome, Ports, RunError, serve_peers};
use crate::config::http::HttpSettings;
use crate::process::sd_notify;

/// Returns when the witness is removed. It has nothing to flush, so a signal may end it at any moment.
pub(super) async fn run(
    program: &Program,
    config: Config,
    settings: &Arc<HttpSettings>,
    recovered: RecoveredWitness,
    ports: Ports,
) -> Result<Outcome, RunError> {
    let record = &recovered.record;
    tracing::info!(
        "local-member-id" = hex(record.id),
        "cluster-id" = hex(record.cluster.id),
        "starting a witness"
    );
    let (witness, running) = WitnessNode::start(config, recovered);
    let answering = witness.clone();
    let fallback: ferrite_peer::Fallback = Arc::new(move |request| {
        let witness = answering.clone();
        Box::pin(async move {
            crate::http::witness::serve_peer(&witness, request)
                .await
                .map(ferrite_peer::full_body)
        })
    });
    let _peers = serve_peers(&witness.transport, &fallback, ports.peer)?;
    sd_notify::ready();
    let end = tokio::select! {
        end = running => end,
        never = Probes::of_witness(&witness, settings).answer(ports.metrics.iter().chain(&ports.client)) => match never {},
    };
    if let End::Failed(error) = end {
        program.restart_if_lost(witness.config(), &error.to_string());
        return Err(error.into());
    }
    program
        .restart_if_replaced(
            witness.config().clone(),
            witness.disk.clone(),
            witness.observe(),
        )
        .await;
    Ok(Outcome::Removed)
}
