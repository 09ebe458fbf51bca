//! Health checks.
//!
//! A node is live while its engine runs. It is ready if a write through it would succeed now. The only proof is a write:
//! an empty command that is committed, and applied at this node. All checks within a second share one, so health checks
//! cost at most one entry per second.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use axum::extract::State;
use axum::response::Response;
use consensus_api::{ReadMode, Rejection, ReplicatedLog, RequestError, Stalls};
use hyper::StatusCode;
use serde_json::{Value, json};
use tokio::sync::watch;

use super::context::{Context, SharedContext, json};
use super::errors::ApiError;
use crate::membership_monitor;

/// The engine runs at least once per second.
const ENGINE_STALL_MAX: Duration = Duration::from_secs(5);
/// The shortest time between two probes.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// A node whose writes take longer is not ready.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);
/// A disk or state machine that is busy for longer than this explains a failed probe.
const STALL_MIN: Duration = Duration::from_secs(1);

/// `GET /health/live`: the engine runs.
pub(super) async fn live(State(context): SharedContext) -> Response {
    let stalled = context.service.log.status().stalls.engine;
    if stalled < ENGINE_STALL_MAX {
        return json("{\"live\":true}");
    }
    let message = format!("the engine has not run for {} s; restart the node", stalled.as_secs());
    unavailable(&json!({ "live": false, "message": message }))
}

/// `GET /health/live` of a node that has no cluster yet, and so no engine.
pub(super) async fn live_without_cluster() -> Response {
    json("{\"live\":true}")
}

/// `GET /health/ready`: a write through this node would succeed now.
pub(super) async fn ready(State(context): SharedContext) -> Response {
    let outcome = check_ready(&context).await;
    let status = context.service.log.status();
    let mut answer = json!({
        "ready": outcome.is_ok(),
        "member": context.service.identity.is_in(&status.engine.membership),
        "leader_known": status.engine.leader.is_some(),
        "commit_index": status.engine.commit_index.0,
        "applied_index": status.applied_index.0,
    });
    match outcome {
        Ok(()) => json(answer.to_string()),
        Err(reason) => {
            answer["message"] = json!(reason);
            unavailable(&answer)
        }
    }
}

/// Checks that the node is ready. The error says why it is not.
async fn check_ready(context: &Context) -> Result<(), String> {
    let service = &context.service;
    let status = service.log.status();
    if !service.identity.is_in(&status.engine.membership) {
        return Err(membership_monitor::NOT_A_MEMBER.to_owned());
    }
    if let Some(reason) = stall(status.stalls, PROBE_TIMEOUT) {
        return Err(reason);
    }
    let error = match status.engine.leader {
        None => Rejection::NoLeader.into(),
        Some(_) => match context.probes.share(&service.log).await {
            Ok(()) => return Ok(()),
            Err(error) => error,
        },
    };
    let reason = stall(service.log.status().stalls, STALL_MIN);
    Err(reason.unwrap_or_else(|| context.explain(ApiError::for_read(&error, None)).message))
}

/// Returns what has been busy for at least this long.
fn stall(stalls: Stalls, min: Duration) -> Option<String> {
    let Stalls { engine: _, disk, applier } = stalls;
    if disk >= min {
        let seconds = disk.as_secs();
        return Some(format!("this node's disk has not completed a write for {seconds} s; check the disk"));
    }
    let seconds = applier.as_secs();
    (applier >= min).then(|| {
        format!("this node has been applying one batch or one snapshot for {seconds} s; check its disk and load")
    })
}

fn unavailable(answer: &Value) -> Response {
    let mut response = json(answer.to_string());
    *response.status_mut() = StatusCode::SERVICE_UNAVAILABLE;
    response
}

type Outcome = Result<(), RequestError>;

/// The latest probe, which all checks share.
#[derive(Default)]
pub(super) struct Probes(Mutex<Option<Probe>>);

struct Probe {
    began: Instant,
    outcome: watch::Receiver<Option<Outcome>>,
}

impl Probes {
    /// Returns the outcome of a probe that is in progress or began within the last second; otherwise starts a new
    /// probe.
    async fn share(&self, log: &Arc<dyn ReplicatedLog>) -> Outcome {
        let mut outcome = self.latest(log);
        match outcome.wait_for(Option::is_some).await.as_deref() {
            Ok(Some(outcome)) => outcome.clone(),
            // The runtime is shutting down.
            _ => Err(RequestError::Stopped { reason: "it is shutting down".to_owned() }),
        }
    }

    fn latest(&self, log: &Arc<dyn ReplicatedLog>) -> watch::Receiver<Option<Outcome>> {
        // No code panics under this lock.
        let mut latest = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(Probe { began, outcome }) = &*latest
            && (began.elapsed() < PROBE_INTERVAL || outcome.borrow().is_none())
        {
            return outcome.clone();
        }
        let (sender, outcome) = watch::channel(None);
        let log = log.clone();
        // Spawn a separate task: clients that give up early must not cause more probes.
        tokio::spawn(async move {
            let written = log.read_barrier(ReadMode::Log, PROBE_TIMEOUT).await;
            sender.send_replace(Some(written.map(drop)));
        });
        *latest = Some(Probe { began: Instant::now(), outcome: outcome.clone() });
        outcome
    }
}
