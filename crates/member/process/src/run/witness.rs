//! Runs a witness, on one thread.

use std::sync::Arc;

use ferrite_node::hex;
use ferrite_node::recovery::witness::RecoveredWitness;
use ferrite_supervisor::Supervisor;
use ferrite_supervisor::running::Process;
use ferrite_supervisor::witness::{End, WitnessNode};

use super::early_probes::Probes;
use super::restart::Program;
use super::{Outcome, Ports, RunError, serve_peers};
use crate::sd_notify;
use ferrite_settings::http::HttpSettings;

/// Returns when the witness is removed, or when `signal` has given the number of a signal.
pub(super) async fn run(
    program: &Program,
    supervisor: &Supervisor,
    settings: &Arc<HttpSettings>,
    recovered: RecoveredWitness,
    ports: Ports,
    signal: impl Future<Output = i32>,
) -> Result<Outcome, RunError> {
    let record = &recovered.record;
    tracing::info!(
        "local-member-id" = hex(record.id),
        "cluster-id" = hex(record.cluster.id),
        "starting a witness"
    );
    let (witness, running) = WitnessNode::start(supervisor, recovered);
    let process = Process::of_witness(&witness);
    process.spawn_tasks(false);
    let answering = witness.clone();
    let fallback: ferrite_peer::Fallback = Arc::new(move |request| {
        let witness = answering.clone();
        Box::pin(async move {
            ferrite_api::http::witness::serve_peer(&witness, request)
                .await
                .map(ferrite_peer::full_body)
        })
    });
    let _peers = serve_peers(&witness.transport, &fallback, ports.peer)?;
    sd_notify::ready();
    let removed = async {
        witness.removed().await;
        program.restart_if_replaced(process).await;
    };
    tokio::pin!(running);
    let outcome = tokio::select! {
        End::Failed(error) = &mut running => {
            program.restart_if_lost(witness.config(), &error.to_string());
            return Err(error.into());
        }
        number = signal => Outcome::Signal(number),
        () = removed => Outcome::Removed,
        never = Probes::of_witness(&witness, settings).answer(ports.metrics.iter().chain(&ports.client)) => match never {},
    };
    match tokio::join!(witness.stop(), running) {
        ((), End::Failed(error)) => Err(error.into()),
        ((), End::Stopped) => Ok(outcome),
    }
}
