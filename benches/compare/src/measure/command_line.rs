//! The command lines of the nodes. Each node runs in a directory of its own, which holds its data.

use compare::BoxError;
use kv_relay::LinkName;

use super::cluster::{Cluster, NodeProcess, Setup};
use crate::hosts::{Start, TLS_DIRECTORY, TLS_FILES};
use crate::plan::{Case, ClientApi, Subject};
use crate::programs::Programs;

/// The largest quota that etcd recommends. The default of 2 GB can fill up within one point.
const ETCD_QUOTA_BYTES: u64 = 8 << 30;

/// Returns the flags that the plan gives to a node, which are all flags except its id, its addresses and its directory.
pub(super) fn setting_flags(programs: &Programs, subject: &Subject, case: &Case, id: u64) -> Vec<String> {
    let mut flags = Vec::new();
    if subject.is_engine() {
        flags.push(format!("--engine={}", subject.engine));
        flags.extend(programs.option_flags(subject, case));
        flags.extend(case.flags.iter().chain(case.node_flags.get(&id.to_string()).into_iter().flatten()).cloned());
    }
    flags.extend(case.engine_flags.get(&subject.engine).into_iter().flatten().chain(&subject.flags).cloned());
    flags
}

impl Cluster<'_> {
    pub(super) fn command_of(&self, id: u64) -> Result<Start, BoxError> {
        let Setup { programs, subject, case, .. } = self.setup;
        let mut arguments = match subject {
            _ if subject.is_etcd() => self.etcd_flags(id),
            _ if subject.is_zookeeper() => self.zookeeper_flags(id),
            _ => self.service_flags(id),
        };
        arguments.extend(setting_flags(programs, subject, case, id));
        let mut environment = Vec::new();
        if let Some(disk) = self.disks.get(&id) {
            let (flag, variables) = disk.node_settings()?;
            arguments.push(flag);
            environment.extend(variables);
        }
        let program = self.nodes[&id].host.programs[programs.path_of(subject)].clone();
        Ok(Start { process: self.process_of(id), program, arguments, environment, is_interactive: false })
    }

    fn service_flags(&self, id: u64) -> Vec<String> {
        let (Setup { subject, case, .. }, NodeProcess { host, peer, http, etcd, .. }) = (self.setup, &self.nodes[&id]);
        let mut flags = vec![format!("--id={id}"), format!("--listen={peer}"), format!("--http={http}")];
        let serves_etcd = subject.protocol_in(case) == ClientApi::Etcd || case.feature.is_some();
        flags.extend(serves_etcd.then(|| format!("--etcd={etcd}")));
        if host.has_tls {
            flags.push(format!("--tls-dir={TLS_DIRECTORY}"));
        } else if !peer.ip().is_loopback() {
            flags.push("--insecure".to_owned());
        }
        if id > case.nodes {
            flags.extend([format!("--join={}", self.nodes[&self.leader].http), "--learner".to_owned()]);
        }
        for other in (1..=case.nodes).filter(|other| *other != id && id <= case.nodes) {
            let relayed = self.relay.as_ref().and_then(|relay| relay.port(LinkName::new(id, other)));
            flags.push(format!("--peer={other}={}", relayed.unwrap_or(self.nodes[&other].peer)));
        }
        flags
    }

    /// All settings that affect etcd's speed have their default values.
    fn etcd_flags(&self, id: u64) -> Vec<String> {
        let NodeProcess { host, peer, etcd, .. } = self.nodes[&id];
        let (peer, etcd) = (host.url(peer), host.url(etcd));
        let members: Vec<String> =
            self.nodes.iter().map(|(id, node)| format!("node{id}={}", node.host.url(node.peer))).collect();
        let mut flags = vec![
            format!("--name=node{id}"),
            format!("--initial-cluster={}", members.join(",")),
            format!("--listen-client-urls={etcd}"),
            format!("--advertise-client-urls={etcd}"),
            format!("--listen-peer-urls={peer}"),
            format!("--initial-advertise-peer-urls={peer}"),
            format!("--quota-backend-bytes={ETCD_QUOTA_BYTES}"),
            "--logger=zap".to_owned(),
            "--log-level=error".to_owned(),
        ];
        for prefix in ["--", "--peer-"].into_iter().filter(|_| host.has_tls) {
            let files = ["trusted-ca-file", "cert-file", "key-file"].into_iter().zip(TLS_FILES);
            flags.extend(files.map(|(flag, file)| format!("{prefix}{flag}={TLS_DIRECTORY}/{file}")));
            flags.push(format!("{prefix}client-cert-auth"));
        }
        flags
    }
}
