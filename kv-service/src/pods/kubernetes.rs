//! The three requests that a pod sends to Kubernetes' API server, with its service account.
//!
//! The size of the set is the scale of the StatefulSet. The ConfigMap `NAME-cluster` records the id of the set's
//! cluster. Without that record, pods that have all lost their volumes would look like a new set, and volumes from before
//! a restore would look like members.

use std::error::Error;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use consensus_api::ClusterId;
use http_body_util::{BodyExt, Full, Limited};
use hyper::header::{AUTHORIZATION, CONTENT_TYPE};
use hyper::{Method, Request};
use hyper_rustls::HttpsConnector;
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioExecutor;
use kv_core::BoxError;
use rustls::{ClientConfig, RootCertStore};
use serde_json::{Value, json};

use super::decision::Record;
use crate::error::ServiceError;

const ACCOUNT_DIR: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
const CLUSTER_ID_KEY: &str = "cluster-id";
const TIMEOUT: Duration = Duration::from_secs(2);
const RESPONSE_BYTES_MAX: usize = 2 << 20;

/// A request to the API server has failed.
#[derive(Debug, thiserror::Error)]
#[error(
    "Kubernetes' API server has not served {method} {path} ({reason}); check it, and the role of this pod's service account"
)]
pub(super) struct ApiError {
    method: Method,
    path: String,
    reason: String,
}

/// A client for the objects of one StatefulSet.
pub(super) struct Kubernetes {
    client: Client<HttpsConnector<HttpConnector>, Full<Bytes>>,
    server: String,
    scale_path: String,
    config_map_path: String,
}

impl Kubernetes {
    /// Finds the API server as every pod does. Sends no request.
    pub(super) fn in_pod(set: &str) -> Result<Kubernetes, ServiceError> {
        Kubernetes::from_environment(set).map_err(|error| {
            ServiceError::Usage(format!(
                "--pods kubernetes needs KUBERNETES_SERVICE_HOST, KUBERNETES_SERVICE_PORT and the files in \
                 {ACCOUNT_DIR} ({error}); mount the token of a service account, or give --pods a number"
            ))
        })
    }

    fn from_environment(set: &str) -> Result<Kubernetes, BoxError> {
        let (host, port) = (std::env::var("KUBERNETES_SERVICE_HOST")?, std::env::var("KUBERNETES_SERVICE_PORT")?);
        let host = if host.contains(':') { format!("[{host}]") } else { host };
        let namespace = account_file("namespace")?;
        let mut roots = RootCertStore::empty();
        for certificate in input::pem::certificates(account_file("ca.crt")?.as_bytes())? {
            roots.add(certificate)?;
        }
        #[allow(deprecated, reason = "the transport uses the same provider")]
        let tls = ClientConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()));
        let tls = tls.with_safe_default_protocol_versions()?.with_root_certificates(roots).with_no_client_auth();
        let mut tcp = HttpConnector::new();
        tcp.enforce_http(false);
        Ok(Kubernetes {
            client: Client::builder(TokioExecutor::new()).build(HttpsConnector::from((tcp, tls))),
            server: format!("https://{host}:{port}"),
            scale_path: format!("/apis/apps/v1/namespaces/{namespace}/statefulsets/{set}/scale"),
            config_map_path: format!("/api/v1/namespaces/{namespace}/configmaps/{set}-cluster"),
        })
    }

    /// Returns the number of pods that the StatefulSet should have.
    pub(super) async fn replicas(&self) -> Result<usize, ApiError> {
        let scale = self.call(Method::GET, &self.scale_path, Bytes::new()).await?;
        // The API server omits a zero.
        Ok(scale["spec"]["replicas"].as_u64().and_then(|replicas| replicas.try_into().ok()).unwrap_or(0))
    }

    /// Returns the record of the set's cluster, and the version of its ConfigMap.
    pub(super) async fn record(&self) -> Result<(Record, Value), ApiError> {
        let mut config_map = self.call(Method::GET, &self.config_map_path, Bytes::new()).await?;
        let record = match config_map["data"][CLUSTER_ID_KEY].as_str().map(|id| u128::from_str_radix(id, 16)) {
            None => Record::Absent,
            Some(Ok(id)) => Record::Names(ClusterId(id)),
            Some(Err(_)) => {
                let reason = format!("its {CLUSTER_ID_KEY} is not a hexadecimal id");
                return Err(ApiError { method: Method::GET, path: self.config_map_path.clone(), reason });
            }
        };
        Ok((record, config_map.pointer_mut("/metadata/resourceVersion").map(Value::take).unwrap_or_default()))
    }

    /// Records the cluster if the record is still `expected`. The API server rejects the patch if the ConfigMap has changed
    /// since it was read, so a delayed patch cannot overwrite a later record.
    pub(super) async fn replace_record(&self, expected: Record, cluster: ClusterId) -> Result<(), ApiError> {
        let (record, version) = self.record().await?;
        if record != expected {
            return Ok(());
        }
        let data = json!({ CLUSTER_ID_KEY: cluster.to_string() });
        let patch = json!({ "metadata": { "resourceVersion": version }, "data": data });
        self.call(Method::PATCH, &self.config_map_path, patch.to_string().into()).await.map(drop)
    }

    async fn call(&self, method: Method, path: &str, patch: Bytes) -> Result<Value, ApiError> {
        let outcome = tokio::time::timeout(TIMEOUT, self.send(method.clone(), path, patch)).await;
        outcome.unwrap_or_else(|timeout| Err(timeout.into())).map_err(|error| {
            let causes = std::iter::successors(Some(&*error as &dyn Error), |&error| error.source());
            ApiError {
                method,
                path: path.to_owned(),
                reason: causes.last().map(ToString::to_string).unwrap_or_default(),
            }
        })
    }

    async fn send(&self, method: Method, path: &str, patch: Bytes) -> Result<Value, BoxError> {
        // The kubelet replaces the token before it expires.
        let request = Request::builder()
            .method(method)
            .uri(format!("{}{path}", self.server))
            .header(AUTHORIZATION, format!("Bearer {}", account_file("token")?))
            .header(CONTENT_TYPE, "application/merge-patch+json");
        let response = self.client.request(request.body(Full::new(patch))?).await?;
        if !response.status().is_success() {
            return Err(response.status().to_string().into());
        }
        let body = Limited::new(response.into_body(), RESPONSE_BYTES_MAX).collect().await?;
        Ok(serde_json::from_slice(&body.to_bytes())?)
    }
}

fn account_file(name: &str) -> std::io::Result<String> {
    Ok(std::fs::read_to_string(Path::new(ACCOUNT_DIR).join(name))?.trim().to_owned())
}
