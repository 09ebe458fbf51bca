//! `GET /livez`, `/readyz` and `/metrics`. They need no user, and show no keys.
//!
//! `/livez` and `/readyz` run a list of checks, which have etcd's names. `?exclude=NAME` omits a check, `?verbose`
//! lists the checks that have passed, and a path such as `/readyz/NAME` runs only that check.

use http::header::{ACCEPT, VARY};
use http::{HeaderMap, HeaderValue, Response, StatusCode};
use kv_api::mvcc::AlarmKind;
use kv_core::metrics::Format;
use tonic::Status;
use tonic::body::Body;

use super::methods::Kind;
use super::responses::{TEXT, failure, respond, whole};
use super::{Server, json};
use crate::Client;

#[derive(Clone, Copy)]
enum Check {
    DataCorruption,
    SerializableRead,
    LinearizableRead,
    NonLearner,
}

impl Check {
    fn name(self) -> &'static str {
        match self {
            Check::DataCorruption => "data_corruption",
            Check::SerializableRead => "serializable_read",
            Check::LinearizableRead => "linearizable_read",
            Check::NonLearner => "non_learner",
        }
    }
}

const LIVE: &[Check] = &[Check::SerializableRead];
const READY: &[Check] = &[Check::DataCorruption, Check::SerializableRead, Check::LinearizableRead, Check::NonLearner];

/// The checks that a path selects.
#[derive(Clone, Copy)]
pub(super) struct Checks {
    all: &'static [Check],
    /// As in etcd, `exclude` does not apply to the path of a single check.
    is_single: bool,
}

impl Checks {
    /// Returns `None` unless the path is `/livez`, `/readyz` or the path of one of their checks.
    pub(super) fn at(path: &str) -> Option<Checks> {
        let (all, rest) = match path.strip_prefix("/livez") {
            Some(rest) => (LIVE, rest),
            None => (READY, path.strip_prefix("/readyz")?),
        };
        if rest.is_empty() {
            return Some(Checks { all, is_single: false });
        }
        let check = all.iter().find(|check| rest.strip_prefix('/') == Some(check.name()))?;
        Some(Checks { all: std::slice::from_ref(check), is_single: true })
    }
}

/// Returns whether the path is for health checks or metrics.
pub(crate) fn is_monitoring_path(path: &str) -> bool {
    matches!(path, "/health" | "/metrics") || Checks::at(path).is_some()
}

impl Server {
    /// Responds with 503 and a line for each check if a check fails.
    pub(super) async fn run_checks(&self, checks: Checks, query: &str) -> Response<Body> {
        let (mut lines, mut has_failed) = (String::new(), false);
        for &check in checks.all {
            let name = check.name();
            if !checks.is_single && query.split('&').any(|parameter| parameter.strip_prefix("exclude=") == Some(name)) {
                continue;
            }
            let outcome = self.run_check(check).await;
            has_failed |= outcome.is_err();
            lines.push_str(&match outcome {
                Ok(()) => format!("[+]{name} ok\n"),
                Err(reason) => format!("[-]{name} failed: {reason}\n"),
            });
        }
        if has_failed {
            return respond(StatusCode::SERVICE_UNAVAILABLE, TEXT, whole(lines));
        }
        let is_verbose = query.split('&').any(|parameter| parameter.split('=').next() == Some("verbose"));
        respond(StatusCode::OK, TEXT, whole(format!("{}ok\n", if is_verbose { lines.as_str() } else { "" })))
    }

    async fn run_check(&self, check: Check) -> Result<(), String> {
        match check {
            Check::DataCorruption if self.is_marked_corrupt() => Err("alarm activated: CORRUPT".to_owned()),
            // A node serves this port only while it can read its tables, and stops serving when it finds damage.
            Check::DataCorruption | Check::SerializableRead => Ok(()),
            Check::LinearizableRead => self.health.check(&self.store).await.map_err(|error| error.to_string()),
            Check::NonLearner => {
                let replica = self.store.service.status().replica();
                let is_voter = replica.engine.membership.is_voter(replica.node);
                if is_voter { Ok(()) } else { Err("this node is not a voter".to_owned()) }
            }
        }
    }

    fn is_marked_corrupt(&self) -> bool {
        self.store.service.read().alarms().iter().any(|alarm| alarm.kind == AlarmKind::Corrupt)
    }

    /// Responds with the metrics of the HTTP port, and the main ones under etcd's names.
    pub(super) fn metrics(&self, headers: &HeaderMap, sender: &Client) -> Response<Body> {
        let format = Format::accepted(headers.get(ACCEPT).and_then(|accept| accept.to_str().ok()).unwrap_or_default());
        let text = match self.store.service.metrics().read().into_text_for_etcd(format) {
            Ok(text) => self.memory.hold(text.into(), Kind::Read, sender).map_err(Status::from),
            Err(error) => Err(Status::internal(format!("the metrics cannot be written: {error}"))),
        };
        let mut response = match text {
            Ok(text) => respond(StatusCode::OK, format.content_type(), whole(text)),
            Err(status) => failure(status, json::error),
        };
        response.headers_mut().insert(VARY, HeaderValue::from_static("accept"));
        response
    }
}
