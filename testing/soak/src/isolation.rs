//! Checks that [hostile users](crate::hostile_users) do not disturb a well-behaved user: it keeps its lease, its
//! latency in every API stays within a factor, and the nodes stay within the smallest memory limit.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use futures_util::future::try_join_all;
use kv_client::protocol::AuthRequest;
use kv_client::{Credentials, HttpClient, Scope, UserRole};
use local_cluster::{Access, Api, LocalCluster, Write};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use crate::cluster::within;
use crate::findings::Findings;
use crate::hostile::{LARGE_KEY, LARGE_VALUE_BYTES};
use crate::hostile_users::{self, HostileUser, json_request, watch_request};
use crate::{BoxError, flood};

const APIS: [Api; 3] = [Api::Http, Api::Native, Api::Etcd];
/// The pause between two rounds of a client.
const PAUSE: Duration = Duration::from_millis(2);
const TIMEOUT: Duration = Duration::from_secs(60);
const LEASE: &str = r#"{"ID":7,"TTL":5}"#;
/// The response to a grant or a renewal contains this text if the lease is alive.
const LEASE_ALIVE: &str = r#""TTL":"5""#;
const RENEWAL_INTERVAL: Duration = Duration::from_secs(1);
/// The number of idle watches of the user that is removed.
const REMOVED_WATCHES: usize = 100;

/// The settings of the check.
pub(crate) struct Isolation {
    /// How long the latency is measured without each kind of hostile client, and again beside it.
    pub(crate) phase: Duration,
    /// The number of anonymous HTTP/2 clients.
    pub(crate) anonymous: usize,
    pub(crate) factor_max: f64,
}

/// The leader of a cluster with authentication, and the tokens of its users.
struct Target {
    etcd: SocketAddr,
    admin: HttpClient,
    well_behaved: String,
    reader: String,
    without_roles: String,
    removed: String,
}

impl Isolation {
    /// Runs the check and prints a table. A failed request or a lost lease is an error.
    pub(crate) async fn run(&self, engine: &str, cluster: LocalCluster, findings: &Findings) -> Result<(), BoxError> {
        let leader = cluster.wait_for_leader().await?;
        cluster.client_with_window(1).await?.put(LARGE_KEY, "v".repeat(LARGE_VALUE_BYTES)).await?;
        let target = Target::prepare(&cluster, leader).await?;
        let access = Access::new(&cluster, &[leader], TIMEOUT).with_token(&target.well_behaved);
        target.call_lease("lease/grant").await?;
        tokio::select! {
            outcome = self.compare_all(&target, &access, findings) => outcome?,
            error = target.keep_lease() => return Err(error),
        }
        target.call_lease("lease/keepalive").await?;
        flood::check_memory(engine, &cluster, "beside hostile users", findings).await
    }

    async fn compare_all(&self, target: &Target, access: &Access, findings: &Findings) -> Result<(), BoxError> {
        target.remove_user_with_watches().await?;
        println!("{:44}     calm  hostile   factor", "p99 in ms");
        for (name, users) in [
            ("unread HTTP/2 responses", hostile_users::unread_responses(self.anonymous)),
            ("JSON in small chunks", hostile_users::small_chunks()),
            ("large ranges", hostile_users::large_ranges(&target.reader)),
            ("a user without roles", hostile_users::denied_requests(&target.without_roles)),
            ("a removed user", hostile_users::denied_requests(&target.removed)),
        ] {
            self.compare(name, users, target.etcd, access, findings).await?;
        }
        Ok(())
    }

    /// Measures without and with the hostile users. Adds a finding for each 99th percentile that grows too much.
    async fn compare(
        &self,
        name: &str,
        users: Vec<HostileUser>,
        etcd: SocketAddr,
        access: &Access,
        findings: &Findings,
    ) -> Result<(), BoxError> {
        let calm = try_join_all(APIS.map(|api| self.p99_ms(access, api))).await?;
        let _running = hostile_users::start(users, etcd).await?;
        let hostile = try_join_all(APIS.map(|api| self.p99_ms(access, api))).await?;
        for (row, api) in APIS.into_iter().enumerate() {
            for (column, operation) in ["put", "get"].into_iter().enumerate() {
                let (calm, hostile) = (calm[row][column], hostile[row][column]);
                let (label, factor) = (format!("{name}: {} {operation}", api.name()), hostile / calm);
                println!("{label:44}{calm:9.2}{hostile:9.2}{factor:9.2}");
                if factor > self.factor_max {
                    findings.add(format!("{label}: the 99th percentile grows by a factor of {factor:.2}"));
                }
            }
        }
        Ok(())
    }

    /// Returns the 99th percentiles of puts and of gets during one phase, on a new connection.
    async fn p99_ms(&self, access: &Access, api: Api) -> Result<[f64; 2], BoxError> {
        let (client, write) = (access.connect(api).await?, Write::Put("value".to_owned()));
        // The first write opens the connection or the session.
        client.write("own/key", &write).await?;
        let (end, mut puts, mut gets) = (Instant::now() + self.phase, Vec::new(), Vec::new());
        while puts.is_empty() || Instant::now() < end {
            let since = Instant::now();
            client.write("own/key", &write).await?;
            let written = Instant::now();
            client.get("own/key").await?;
            puts.push(written - since);
            gets.push(written.elapsed());
            sleep(PAUSE).await;
        }
        Ok([puts, gets].map(|mut latencies: Vec<Duration>| {
            latencies.sort_unstable();
            latencies[latencies.len() * 99 / 100].as_secs_f64() * 1000.0
        }))
    }
}

impl Target {
    /// Adds the users, and enables authentication.
    async fn prepare(cluster: &LocalCluster, leader: u64) -> Result<Target, BoxError> {
        let http = HttpClient::new([cluster.http(leader)])?;
        // The first user is refused until the leader has heard from every member.
        let root = within(TIMEOUT, async || add_user(&http, "root", &[UserRole::Admin], "").await.ok()).await;
        let admin = http.with_credentials(Credentials::token(root.ok_or("the first user cannot be added")?));
        admin.change_auth(&AuthRequest::Enable {}, TIMEOUT).await?;
        Ok(Target {
            etcd: cluster.etcd_address(leader).ok_or("the leader does not serve etcd's API")?,
            well_behaved: add_user(&admin, "well-behaved", &[UserRole::Read, UserRole::Write], "own/").await?,
            reader: add_user(&admin, "reader", &[UserRole::Read], LARGE_KEY).await?,
            without_roles: add_user(&admin, "without-roles", &[], "").await?,
            removed: add_user(&admin, "removed", &[UserRole::Read], LARGE_KEY).await?,
            admin,
        })
    }

    async fn send(&self, request: &str) -> Result<TcpStream, BoxError> {
        let mut stream = TcpStream::connect(self.etcd).await?;
        stream.write_all(request.as_bytes()).await?;
        Ok(stream)
    }

    /// Grants or renews the lease of the well-behaved user, and fails unless the lease is alive.
    async fn call_lease(&self, path: &str) -> Result<(), BoxError> {
        let mut stream = self.send(&json_request(path, &self.well_behaved, LEASE)).await?;
        let mut response = String::new();
        timeout(TIMEOUT, stream.read_to_string(&mut response)).await??;
        if response.contains(LEASE_ALIVE) { Ok(()) } else { Err(format!("{path} has failed: {response}").into()) }
    }

    /// Renews the lease until a renewal fails.
    async fn keep_lease(&self) -> BoxError {
        loop {
            sleep(RENEWAL_INTERVAL).await;
            if let Err(error) = self.call_lease("lease/keepalive").await {
                return error;
            }
        }
    }

    /// Removes a user that has idle watches, and fails unless the node ends them.
    async fn remove_user_with_watches(&self) -> Result<(), BoxError> {
        let mut watches = Vec::new();
        for _ in 0..REMOVED_WATCHES {
            let (mut stream, mut status) = (self.send(&watch_request(&self.removed)).await?, [0_u8; 12]);
            timeout(TIMEOUT, stream.read_exact(&mut status)).await??;
            if !status.ends_with(b"200") {
                return Err(format!("a watch was rejected: {}", status.escape_ascii()).into());
            }
            watches.push(stream);
        }
        self.admin.change_auth(&AuthRequest::RemoveUser { user: "removed".to_owned() }, TIMEOUT).await?;
        for mut stream in watches {
            let mut rest = Vec::new();
            let ended = timeout(TIMEOUT, stream.read_to_end(&mut rest)).await;
            ended.map_err(|_| "a watch of a removed user has not ended")??;
        }
        Ok(())
    }
}

/// Adds a user with these roles on a prefix, and returns its token.
async fn add_user(admin: &HttpClient, user: &str, roles: &[UserRole], prefix: &str) -> Result<String, BoxError> {
    admin.change_auth(&AuthRequest::AddUser { user: user.to_owned(), password: None }, TIMEOUT).await?;
    if !roles.is_empty() {
        let (roles, scope) = (roles.to_vec(), Scope::prefix(prefix.to_owned()));
        admin.change_auth(&AuthRequest::Grant { user: user.to_owned(), roles, scope }, TIMEOUT).await?;
    }
    let create = AuthRequest::CreateToken { user: user.to_owned(), label: "default".to_owned() };
    Ok(admin.change_auth(&create, TIMEOUT).await?.token.ok_or("the node has sent no token")?.0)
}
