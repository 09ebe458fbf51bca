//! Runs three etcd members on loopback. All settings that affect their speed have their default values.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use benches::BoxError;
use local_cluster::{free_port, loopback};

use crate::grpc::{EtcdClient, with_timeout};

const MEMBERS: usize = 3;
const LEADER_WAIT_MAX: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The largest quota that etcd recommends. The default of 2 GB can fill up within one run.
const QUOTA_BYTES: u64 = 8 << 30;

/// Returns the version of an etcd program. Fails if it cannot be run.
pub(crate) fn version(program: &Path) -> Result<String, BoxError> {
    let output = Command::new(program).arg("--version").output().map_err(|error| {
        let remedy = match error.kind() {
            ErrorKind::NotFound => "install it with 'apt-get install etcd-server', or name another one with --etcd",
            _ => "name another one with --etcd",
        };
        format!("cannot run {}: {error}; {remedy}", program.display())
    })?;
    let text = String::from_utf8_lossy(&output.stdout);
    let version = text.lines().find_map(|line| line.strip_prefix("etcd Version: "));
    Ok(version.ok_or_else(|| format!("{} is not etcd; name another one with --etcd", program.display()))?.to_owned())
}

/// A running etcd cluster. Dropping it kills the processes.
pub(crate) struct EtcdCluster(Vec<Member>);

struct Member {
    process: Child,
    address: SocketAddr,
    log: PathBuf,
}

impl EtcdCluster {
    /// Starts a new cluster. Its data and logs go into the directory.
    pub(crate) fn start(program: &Path, directory: &Path) -> Result<EtcdCluster, BoxError> {
        let addresses =
            (0..MEMBERS).map(|_| Ok((free_address()?, free_address()?))).collect::<Result<Vec<_>, BoxError>>()?;
        let peers = addresses.iter().enumerate().map(|(id, (_, peer))| format!("node{id}=http://{peer}"));
        let peers = peers.collect::<Vec<_>>().join(",");
        let mut cluster = EtcdCluster(Vec::new());
        for (id, (address, peer)) in addresses.into_iter().enumerate() {
            let (name, client_url, peer_url) =
                (format!("node{id}"), format!("http://{address}"), format!("http://{peer}"));
            let log = directory.join(format!("{name}.log"));
            let mut command = Command::new(program);
            for (setting, _) in std::env::vars().filter(|(setting, _)| setting.starts_with("ETCD_")) {
                command.env_remove(setting);
            }
            command.arg("--data-dir").arg(directory.join(&name));
            command.args(["--name", &name, "--initial-cluster", &peers]);
            command.args(["--listen-client-urls", &client_url, "--advertise-client-urls", &client_url]);
            command.args(["--listen-peer-urls", &peer_url, "--initial-advertise-peer-urls", &peer_url]);
            command.args(["--logger", "zap", "--log-level", "error"]);
            command.args(["--quota-backend-bytes", &QUOTA_BYTES.to_string()]);
            command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(File::create(&log)?);
            cluster.0.push(Member { process: command.spawn()?, address, log });
        }
        Ok(cluster)
    }

    /// Waits until a member leads, and returns its address for clients.
    pub(crate) async fn leader(&mut self) -> Result<SocketAddr, BoxError> {
        let since = Instant::now();
        while since.elapsed() < LEADER_WAIT_MAX {
            for member in &mut self.0 {
                if member.process.try_wait()?.is_some() {
                    let log = fs::read_to_string(&member.log).unwrap_or_default();
                    return Err(format!("etcd has ended: {}", log.lines().next_back().unwrap_or("no message")).into());
                }
                if with_timeout(member.leads()).await.unwrap_or(false) {
                    return Ok(member.address);
                }
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Err(format!("no etcd member leads after {LEADER_WAIT_MAX:?}").into())
    }

    /// Returns the number and the process of each member.
    pub(crate) fn processes(&self) -> impl Iterator<Item = (u64, u32)> {
        (1..).zip(self.0.iter().map(|member| member.process.id()))
    }
}

fn free_address() -> Result<SocketAddr, BoxError> {
    Ok(loopback(free_port()?))
}

impl Member {
    async fn leads(&self) -> Result<bool, BoxError> {
        EtcdClient::connect(self.address, 0).await?.is_leader().await
    }
}

impl Drop for EtcdCluster {
    fn drop(&mut self) {
        for member in &mut self.0 {
            // This fails if the process has already exited.
            let _ = member.process.kill();
            let _ = member.process.wait();
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn without_etcd_the_error_names_the_command_that_installs_it() {
        let error = version(Path::new("/nowhere/etcd")).unwrap_err().to_string();
        assert!(error.contains("/nowhere/etcd") && error.contains("apt-get install etcd-server"), "{error}");
        let error = version(Path::new("true")).unwrap_err().to_string();
        assert!(error.contains("not etcd"), "{error}");
    }
}
