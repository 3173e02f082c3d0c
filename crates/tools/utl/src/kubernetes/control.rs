//! `kubernetes control`: the loop of the controller. It is ready while the cluster is as the chart describes it, so `helm --wait`
//! waits for that.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use ferrite_cli::environment::variable;
use ferrite_cli::flags::ParsedFlags;
use ferrite_controller::{Controller, RecoveryOrder, Settings, Step};
use ferrite_net::{ListenOptions, http1};
use http::{Response, StatusCode};
use serde_json::Value;

use super::api::{DEPLOYMENTS, REPLICA_SETS, STATEFUL_SETS, items};
use super::error::{ChartError, Result};
use super::observe::Objects;
use super::release::{METRICS_PORT, Release};
use super::{PAUSE, StatusLog, addresses, client_policy, steps};

/// The time between rounds while neither the stateful set nor the status changes. A round makes about 20 requests.
const QUIET_PAUSE: Duration = Duration::from_secs(10);
/// Most connections of probes.
const CONNECTIONS_MAX: usize = 16;
/// The status without a wait.
const SETTLED: &str = "the cluster is as the values describe it";

struct Rounds<'a> {
    release: &'a Release,
    values: &'a ParsedFlags,
    settings: Settings,
    controller: Controller,
    began: Instant,
    /// The stateful set and the status of the last round.
    last: (Value, Vec<String>),
    changed_at: Instant,
    next_at: Instant,
}

pub async fn run(release: &Release, values: &ParsedFlags) -> Result<()> {
    let survivor = Some(values.text("recovery-survivor"))
        .filter(|it| !it.is_empty())
        .map(|it| release.ordinal(&it));
    let settings = Settings {
        name: release.name.clone(),
        members: values.uint("members") as usize,
        restores: values.bool("restore"),
        recovery: survivor.transpose()?.map(|survivor| RecoveryOrder {
            survivor,
            attempt: values.uint("recovery-attempt"),
        }),
    };
    let (is_settled, began, mut log) = (serve_probe()?, Instant::now(), StatusLog::default());
    let mut rounds = Rounds {
        release,
        values,
        settings,
        controller: Controller::default(),
        began,
        last: Default::default(),
        changed_at: began,
        next_at: began,
    };
    loop {
        let status = match rounds.poll().await {
            Ok(status) => status,
            Err(error) => {
                let status = vec![error.to_string()];
                let _repeated_after_next_poll = rounds.store_failure(&status).await;
                status
            }
        };
        is_settled.store(status.iter().any(|it| it == SETTLED), Ordering::Relaxed);
        log.set(status);
        tokio::time::sleep(PAUSE).await;
    }
}

fn serve_probe() -> Result<Arc<AtomicBool>> {
    let is_settled = Arc::new(AtomicBool::new(false));
    let shared = Arc::clone(&is_settled);
    let service = hyper::service::service_fn(move |_| {
        let mut response = Response::new(String::new());
        if !shared.load(Ordering::Relaxed) {
            *response.status_mut() = StatusCode::SERVICE_UNAVAILABLE;
        }
        async { Ok::<_, Infallible>(response) }
    });
    let listener =
        ferrite_net::listen(&format!("0.0.0.0:{METRICS_PORT}"), ListenOptions::default())
            .map_err(std::io::Error::other)?;
    http1::Server::default().spawn("probe", listener, CONNECTIONS_MAX, service)?;
    Ok(is_settled)
}

impl Rounds<'_> {
    /// Runs a round if one is due, and returns the status.
    async fn poll(&mut self) -> Result<Vec<String>> {
        let set = self
            .release
            .api
            .get(STATEFUL_SETS, &self.release.name)
            .await?
            .unwrap_or_default();
        // Helm changes the controller and the stateful set one after the other.
        if set["metadata"]["annotations"]["ferrite/values"] != self.values.text("values-digest") {
            return Err(ChartError::OtherRevision(self.release.name.clone()));
        }
        if set["status"]["observedGeneration"] != set["metadata"]["generation"] {
            return Ok(vec![
                "Kubernetes has not processed the change of the stateful set".into(),
            ]);
        }
        if set != self.last.0 || Instant::now() >= self.next_at {
            let outcome = (set.clone(), self.round(set).await?);
            if outcome != self.last {
                (self.last, self.changed_at) = (outcome, Instant::now());
            }
            // Polling slows down while nothing changes, and lengthens an operation by at most a tenth.
            self.next_at = Instant::now() + QUIET_PAUSE.min(self.changed_at.elapsed() / 10);
        }
        Ok(self.last.1.clone())
    }

    /// Replaces a status that this controller cannot keep current.
    async fn store_failure(&mut self, status: &[String]) -> Result<()> {
        if self.last.1 == status && Instant::now() < self.next_at {
            return Ok(());
        }
        let state = self.release.state().await?;
        if let Some(record) = state
            .record
            .as_ref()
            .filter(|_| !state.has_other_author(&self.last.1))
        {
            self.release.store(&state, record, status).await?;
        }
        (self.last, self.next_at) = ((Value::Null, status.to_vec()), Instant::now() + QUIET_PAUSE);
        Ok(())
    }

    /// Whether the deployment has another image than this pod. An edit of a rendered manifest does not change the digest of the values.
    async fn has_outdated_image(&self) -> Result<bool> {
        let Some(hash) = variable("POD_TEMPLATE_HASH") else {
            return Ok(false);
        };
        // The pod itself may have an image that a webhook has rewritten.
        let image = async |resource, name: &str| match self.release.api.get(resource, name).await {
            // An administrator may have created the role without this right.
            Err(ChartError::Refused(StatusCode::FORBIDDEN, _)) => Ok(None),
            other => other.map(|object| {
                let own = items(&object.as_ref()?["spec"]["template"]["spec"]["containers"])
                    .find(|it| it["name"] == "controller")?;
                Some(own["image"].clone())
            }),
        };
        let name = format!("{}-controller", self.release.name);
        let own = image(REPLICA_SETS, &format!("{name}-{hash}")).await?;
        Ok(own
            .zip(image(DEPLOYMENTS, &name).await?)
            .is_some_and(|(own, newest)| own != newest))
    }

    async fn round(&mut self, set: Value) -> Result<Vec<String>> {
        let release = self.release;
        if self.has_outdated_image().await? {
            return Err(ChartError::OtherRevision(release.name.clone()));
        }
        let state = release.state().await?;
        let objects = Objects::read(release, set).await?;
        let _repeated_in_next_round = addresses::publish(release, &objects.pods).await;
        let facts = objects
            .facts(release, &self.settings, &self.values.text("leader-zone"))
            .await?;
        let mut decision =
            self.controller
                .decide(&facts, state.record.as_ref(), self.began.elapsed());
        if self.values.bool("keep-open-pods") {
            client_policy::keep_open_pods(release, &objects, &mut decision);
        }
        let mut status = decision.waits;
        if status.is_empty() {
            status.push(SETTLED.into());
        }
        // An order may take seconds, after which the facts are too old to stop a pod.
        decision
            .steps
            .sort_by_key(|it| !matches!(it, Step::Delete(_) | Step::Evict(_)));
        for step in &decision.steps {
            let failure = steps::execute(release, &objects, step)
                .await
                .err()
                .map(|error| format!(" has failed: {error}"));
            status.push(steps::describe(release, step) + &failure.unwrap_or_default());
        }
        release.store(&state, &decision.record, &status).await?;
        Ok(status)
    }
}
