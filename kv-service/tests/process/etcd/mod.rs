//! Tests of etcd's v3 API, and the helpers that they share.

mod admin;
mod clients;
mod conformance;
#[cfg(target_os = "linux")]
mod history;
#[cfg(target_os = "linux")]
mod large_delete;
pub mod leases;
pub mod migration;
mod recorded_cases;
mod recovery;
mod same_data;
mod server;
mod users;
mod watch;

use std::process::Command;

use base64::prelude::{BASE64_STANDARD, Engine};
use etcd_proto::cluster_client::ClusterClient;
use etcd_proto::kv_client::KvClient;
use etcd_proto::{KeyValue, MemberListRequest};
use hyper::Uri;
use local_cluster::etcd::{Channel, channel, put_request, range_request};
use local_cluster::loopback;
use serde_json::Value;
use tonic::Status;

use crate::harness::{Cluster, TIMEOUT, wait_for};
use crate::raw_http::{Response, ask};

/// A busy machine causes neither an election nor a timeout. A read that is lost while the nodes connect is repeated after
/// an election timeout, so the request timeout is longer.
pub const PATIENT: [&str; 2] = ["--election-timeout-ms=10000", "--request-timeout-ms=30000"];

impl Cluster {
    /// Starts `count` nodes with `--etcd`, and waits until they have published their client URLs.
    pub async fn start_with_etcd(engine: &'static str, count: u64, flags: &[&str]) -> Cluster {
        let mut cluster = Cluster::new(engine, count, flags);
        cluster.enable_etcd();
        cluster.start_all().await;
        cluster.wait_for_etcd().await;
        cluster
    }

    /// Waits until every running node lists a client URL for every member.
    pub async fn wait_for_etcd(&self) {
        for id in self.running() {
            self.etcd(id).wait_for_client_urls().await;
        }
    }

    pub fn etcd(&self, id: u64) -> Endpoint {
        Endpoint { port: self.nodes[&id].etcd.expect("the node has --etcd") }
    }
}

/// A server of etcd's API on loopback, without TLS.
#[derive(Clone, Copy, Debug)]
pub struct Endpoint {
    pub port: u16,
}

impl Endpoint {
    pub fn address(self) -> String {
        format!("127.0.0.1:{}", self.port)
    }

    pub fn url(self) -> String {
        format!("http://{}", self.address())
    }

    /// A generated client on a new channel, for example `grpc(KvClient::with_origin)`.
    pub fn grpc<C>(self, with_origin: fn(Channel, Uri) -> C) -> C {
        let (channel, origin) = channel(loopback(self.port));
        with_origin(channel, origin)
    }

    /// Returns the revision of the write.
    pub async fn put(self, key: &str, value: &str) -> Result<i64, Status> {
        let reply = self.grpc(KvClient::with_origin).put(put_request(key, value)).await?;
        Ok(reply.into_inner().header.unwrap().revision)
    }

    pub async fn get(self, key: &str) -> Result<Option<KeyValue>, Status> {
        Ok(self.grpc(KvClient::with_origin).range(range_request(key)).await?.into_inner().kvs.pop())
    }

    /// Sends a request to the JSON gateway. A stream has one message in each line.
    pub fn post(self, path: &str, body: &Value) -> Response {
        ask(&self.address(), "POST", path, &[], &body.to_string())
    }

    /// As `post`; asserts success and returns the body.
    #[track_caller]
    pub fn call(self, path: &str, body: &Value) -> Value {
        let response = self.post(path, body);
        let (status, reply) = (response.status, response.json());
        assert_eq!(status, 200, "{path} {body}: {reply}");
        reply
    }

    pub fn etcdctl_command(self) -> Command {
        let mut command = Command::new("etcdctl");
        command.env("ETCDCTL_API", "3").arg(format!("--endpoints={}", self.url()));
        command.args(["dial", "command"].map(|what| format!("--{what}-timeout={}s", TIMEOUT.as_secs())));
        command
    }

    /// Runs etcdctl, asserts success and returns its standard output.
    #[track_caller]
    pub fn etcdctl(self, arguments: &[&str]) -> String {
        let output = self.etcdctl_command().args(arguments).output().unwrap();
        let [stdout, stderr] = [&output.stdout, &output.stderr].map(|text| String::from_utf8_lossy(text));
        assert!(output.status.success(), "etcdctl {arguments:?}: {stdout}{stderr}");
        stdout.into_owned()
    }

    async fn wait_for_client_urls(self) {
        let mut client = self.grpc(ClusterClient::with_origin);
        wait_for("every member has a client URL", async || {
            let members = client.member_list(MemberListRequest::default()).await.ok()?.into_inner().members;
            (!members.is_empty() && members.iter().all(|member| !member.client_ur_ls.is_empty())).then_some(())
        })
        .await;
    }
}

/// A key or value as the JSON gateway encodes it.
pub fn base64(bytes: impl AsRef<[u8]>) -> String {
    BASE64_STANDARD.encode(bytes)
}
