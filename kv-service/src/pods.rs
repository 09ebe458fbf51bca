//! `--pods`: a node that manages its own membership as one of the numbered pods `NAME-0`, `NAME-1` and so on.
//!
//! A pod's name outlives its disk, but a node id must not: the node would have forgotten its votes. So the name only
//! determines the address, and a pod gets a new id with each new data directory.
//!
//! | module | concern |
//! | --- | --- |
//! | [`names`] | the addresses of the pods, and their node ids |
//! | [`kubernetes`] | the size of the set, and the record of its cluster's id |
//! | [`survey`] | what the other pods say about the cluster |
//! | [`volume`] | what the pod's own data directory says |
//! | [`decision`] | whether a pod bootstraps, joins, resumes or waits |
//! | [`start`] | taking these steps |
//! | [`membership`] | leaving when the set shrinks, and returning after a removal |

mod decision;
mod kubernetes;
mod membership;
mod names;
mod start;
mod survey;
mod volume;

use std::time::Duration;

use consensus_api::{ClusterId, MEMBERS_MAX};
use kv_core::certificates::Certificates;
use tokio::sync::watch;

use crate::config::NodeConfig;
use crate::error::ServiceError;
use crate::settings::Settings;
use decision::Record;
use kubernetes::{ApiError, Kubernetes};
use names::PodNames;

/// The pause between two looks at the set or at the other pods.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The checked value of `--pods`, and the names that follow from `--advertise`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PodsConfig {
    names: PodNames,
    /// The number of pods, or `None` if Kubernetes is asked for it.
    fixed_size: Option<usize>,
}

impl PodsConfig {
    /// Returns `None` without `--pods`.
    pub(crate) fn check(settings: &Settings) -> Result<Option<PodsConfig>, ServiceError> {
        let Some(given) = settings.pods.as_deref() else { return Ok(None) };
        let usage = |message: String| Err(ServiceError::Usage(message));
        let conflicts = [
            ("id", settings.id.is_some()),
            ("peer", settings.peers.is_some()),
            ("join", settings.join.is_some()),
            ("learner", settings.learner.is_some()),
        ];
        if let Some((flag, _)) = conflicts.iter().find(|(_, is_set)| *is_set) {
            return usage(format!("with --pods a node finds its id and its peers by itself; leave out --{flag}"));
        }
        if settings.write_quorum.is_some() {
            return usage(
                "a fixed write quorum can keep pods from replacing themselves; leave out --write-quorum".into(),
            );
        }
        let Some(names) = settings.advertise.as_deref().and_then(PodNames::parse) else {
            return usage(format!(
                "--pods needs a host name that ends its first label with the pod's number, below {MEMBERS_MAX}; add \
                 for example --advertise quorate-0.quorate.default.svc:7001"
            ));
        };
        if settings.tls_dir.is_none() && settings.insecure != Some(true) {
            return usage("--pods needs certificates; add --tls-dir DIR, or --insecure in a trusted network".into());
        }
        let least = names.ordinal + 1;
        match given.parse() {
            Ok(size) if (least..=MEMBERS_MAX).contains(&size) => Ok(Some(PodsConfig { names, fixed_size: Some(size) })),
            _ if given == "kubernetes" => Ok(Some(PodsConfig { names, fixed_size: None })),
            _ => usage(format!(
                "--pods is '{given}'; for this pod it must be kubernetes, or a number between {least} and {MEMBERS_MAX}"
            )),
        }
    }

    /// Returns the host name of this pod.
    pub(crate) fn host(&self) -> String {
        self.names.host(self.names.ordinal)
    }
}

/// The source of the number of pods.
enum Set {
    Fixed(usize),
    Kubernetes(Box<Kubernetes>),
}

/// This node as a pod of its set.
pub(crate) struct Pod {
    names: PodNames,
    set: Set,
    /// The HTTP port of every pod.
    http_port: u16,
    requires_https: bool,
    certificates: Certificates,
    /// The JSON that the HTTP port serves to other pods until the node runs.
    state: watch::Sender<Option<String>>,
}

impl Pod {
    /// Returns `None` without `--pods`. Fails if Kubernetes is to be asked, but the process has no service account.
    pub(crate) fn new(
        config: &NodeConfig,
        certificates: &Certificates,
        state: watch::Sender<Option<String>>,
    ) -> Result<Option<Pod>, ServiceError> {
        let Some(PodsConfig { names, fixed_size }) = config.pods.clone() else { return Ok(None) };
        let set = match fixed_size {
            Some(size) => Set::Fixed(size),
            None => Set::Kubernetes(Box::new(Kubernetes::in_pod(&names.set)?)),
        };
        let (http_port, requires_https) = (config.http.port(), config.tls_dir.is_some());
        Ok(Some(Pod { names, set, http_port, requires_https, certificates: certificates.clone(), state }))
    }

    /// Returns the number of pods that the set should have.
    async fn size(&self) -> Result<usize, ApiError> {
        match &self.set {
            Set::Fixed(size) => Ok(*size),
            Set::Kubernetes(api) => Ok(api.replicas().await?.min(MEMBERS_MAX)),
        }
    }

    /// Returns the record of the set's cluster.
    async fn record(&self) -> Result<Record, ApiError> {
        match &self.set {
            Set::Fixed(_) => Ok(Record::NotKept),
            Set::Kubernetes(api) => Ok(api.record().await?.0),
        }
    }

    /// Records the cluster as that of the set, if the record is still `expected`.
    async fn replace_record(&self, expected: Record, cluster: ClusterId) -> Result<(), ApiError> {
        match &self.set {
            Set::Fixed(_) => Ok(()),
            Set::Kubernetes(api) => api.replace_record(expected, cluster).await,
        }
    }

    fn endpoint(&self, ordinal: usize) -> String {
        let scheme = if self.requires_https { "https://" } else { "" };
        format!("{scheme}{}:{}", self.names.host(ordinal), self.http_port)
    }

    /// Returns the ordinals of the other pods in a set of this size.
    fn others(&self, size: usize) -> impl Iterator<Item = usize> {
        (0..size).filter(|ordinal| *ordinal != self.names.ordinal)
    }
}

/// Logs the warnings of a loop, without repetitions.
#[derive(Default)]
struct Warning(String);

impl Warning {
    fn log(&mut self, text: &str) {
        if self.0 != text {
            tracing::warn!("{text}");
            text.clone_into(&mut self.0);
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn wrong_flags_of_a_pod_get_an_error_that_names_the_remedy() {
        let (pods, advertise) = (Some("3".to_owned()), Some("db-2.db:7001".to_owned()));
        let good = Settings { pods, advertise, insecure: Some(true), ..Settings::default() };
        assert_eq!(PodsConfig::check(&good).unwrap().unwrap().host(), "db-2.db");
        for (settings, remedy) in [
            (Settings { id: Some(3), ..good.clone() }, "leave out --id"),
            (Settings { write_quorum: Some(2), ..good.clone() }, "leave out --write-quorum"),
            (Settings { advertise: Some("db:7001".into()), ..good.clone() }, "--advertise quorate-0"),
            (Settings { insecure: None, ..good.clone() }, "--tls-dir"),
            (Settings { pods: Some("2".into()), ..good.clone() }, "between 3 and 32"),
            (Settings { pods: Some("k8s".into()), ..good.clone() }, "must be kubernetes"),
        ] {
            let error = PodsConfig::check(&settings).unwrap_err().to_string();
            assert!(error.contains(remedy), "{error}");
        }
    }
}
