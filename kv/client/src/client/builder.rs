//! Settings of a client, and how it connects.

use std::sync::Arc;
use std::time::Duration;

use runtime::random;
use runtime::time::Instant;
use tokio::sync::Semaphore;

use super::dial::Dialer;
use super::driver::Driver;
use super::error::ClientError;
use super::request_tracker::RequestTracker;
use super::{Client, Inner};
use crate::Credentials;
use crate::tls::{ClientTls, TlsFiles};

/// The default request timeout.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// The default and the maximum window size, in requests.
const WINDOW: usize = 1024;
const WINDOW_MAX: usize = 65_536;
/// The default session TTL and its limits.
const SESSION_TTL: Duration = Duration::from_secs(60);
const SESSION_TTL_MIN: Duration = Duration::from_secs(1);
const SESSION_TTL_MAX: Duration = Duration::from_secs(24 * 60 * 60);

/// Configures and connects a [`Client`].
///
/// ```no_run
/// use std::time::Duration;
/// use kv_client::{Client, TlsFiles};
///
/// # async fn example() -> Result<(), kv_client::ClientError> {
/// let client = Client::builder()
///     .endpoints(["10.0.0.1:7001", "10.0.0.2:7001", "10.0.0.3:7001"])
///     .tls(TlsFiles::in_dir("/etc/orders/quorate"))
///     .request_timeout(Duration::from_secs(5))
///     .session_ttl(Duration::from_secs(30))
///     .window(4096)
///     .connect()
///     .await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct ClientBuilder {
    endpoints: Vec<String>,
    tls: Option<TlsFiles>,
    credentials: Option<Credentials>,
    request_timeout: Duration,
    window: usize,
    session_ttl: Duration,
    follows_leader: bool,
}

impl ClientBuilder {
    pub(super) fn new() -> ClientBuilder {
        ClientBuilder {
            endpoints: Vec::new(),
            tls: None,
            credentials: None,
            request_timeout: REQUEST_TIMEOUT,
            window: WINDOW,
            session_ttl: SESSION_TTL,
            follows_leader: true,
        }
    }

    /// Sets the peer addresses of the nodes, each `host:port`. One address is enough to find the leader; with several,
    /// the client can connect while a node is down.
    #[must_use]
    pub fn endpoints<S: Into<String>>(mut self, endpoints: impl IntoIterator<Item = S>) -> ClientBuilder {
        self.endpoints = endpoints.into_iter().map(Into::into).collect();
        self
    }

    /// Uses this user's development certificates, which nodes without `--tls-dir` create. This is the default.
    #[must_use]
    pub fn development(mut self) -> ClientBuilder {
        self.tls = None;
        self
    }

    /// Uses these certificates. They are read again for each connection, so they can be renewed while the client runs.
    #[must_use]
    pub fn tls(mut self, files: TlsFiles) -> ClientBuilder {
        self.tls = Some(files);
        self
    }

    /// Authenticates with this password or token instead of the name in the certificate.
    #[must_use]
    pub fn credentials(mut self, credentials: impl Into<Option<Credentials>>) -> ClientBuilder {
        self.credentials = credentials.into();
        self
    }

    /// Sets the time limit for a request, including retries and the wait for a slot in the window. The default is 10 s.
    /// Each step of connecting to a node may take a quarter of this time, but at least 1.5 s and at most 10 s.
    #[must_use]
    pub fn request_timeout(mut self, timeout: Duration) -> ClientBuilder {
        self.request_timeout = timeout;
        self
    }

    /// Sets the maximum number of requests in flight, from 1 to 65,536; further requests wait. The default is 1,024.
    /// The session also limits writes to 4,096, counted from the oldest outstanding write.
    #[must_use]
    pub fn window(mut self, requests: usize) -> ClientBuilder {
        self.window = requests;
        self
    }

    /// Sets how long the client's session and its ephemeral keys outlive the last contact with the client. The range is
    /// 1 s to 24 h, and the default is 60 s. The client renews the session three times in this period.
    #[must_use]
    pub fn session_ttl(mut self, ttl: Duration) -> ClientBuilder {
        self.session_ttl = ttl;
        self
    }

    /// Sets whether the client learns the addresses of the other members, and moves to the leader, or to a node that is at least
    /// 5 ms nearer. The default is true. Otherwise it connects only to its endpoints, which forward writes to the leader.
    #[must_use]
    pub fn follow_leader(mut self, follows_leader: bool) -> ClientBuilder {
        self.follows_leader = follows_leader;
        self
    }

    /// Connects to one of the endpoints. Must be called within a tokio runtime.
    ///
    /// # Errors
    /// * [`ClientError::Settings`], [`ClientError::Tls`]: the settings or certificates are invalid.
    /// * [`ClientError::Incompatible`]: the nodes run another version.
    /// * [`ClientError::Denied`]: the credentials are missing or wrong.
    /// * [`ClientError::Unreachable`]: no node responded within the request timeout.
    pub async fn connect(self) -> Result<Client, ClientError> {
        self.check()?;
        let files = self.tls.clone().map_or_else(TlsFiles::development, Ok)?;
        let dialer = Arc::new(Dialer::new(ClientTls::load(files)?, self.credentials.clone(), self.request_timeout));
        let seed = random();
        let tracker = RequestTracker::new(self.session_ttl, seed);
        let (driver, mut status) =
            Driver::new(dialer.clone(), self.endpoints.clone(), self.follows_leader, tracker, seed);
        let (submissions, watches) = (driver.submissions.clone(), driver.watches());
        runtime::spawn(driver.run());
        let client = Client {
            inner: Arc::new(Inner {
                dialer,
                submissions,
                status: status.clone(),
                watches,
                watch_links: Default::default(),
                window: Arc::new(Semaphore::new(self.window)),
                request_timeout: self.request_timeout,
            }),
        };
        let is_decided = |status: &super::driver::DriverStatus| {
            status.connection.is_some()
                || matches!(status.failure, Some(ClientError::Incompatible { .. } | ClientError::Denied { .. }))
        };
        let deadline = Instant::now() + self.request_timeout;
        // On a timeout, the status says why there is no connection.
        let _ = runtime::time::timeout_at(deadline, status.wait_for(is_decided)).await;
        let status = status.borrow().clone();
        match (status.connection, status.failure) {
            (Some(_), _) => Ok(client),
            (None, Some(failure)) => Err(failure),
            (None, None) => {
                Err(ClientError::Unreachable { reason: format!("no response within {:?}", self.request_timeout) })
            }
        }
    }

    fn check(&self) -> Result<(), ClientError> {
        let invalid = |reason: String| Err(ClientError::Settings { reason });
        if self.endpoints.is_empty() {
            return invalid(
                "there are no endpoints; give host:port of at least one node, such as 127.0.0.1:7001".to_owned(),
            );
        }
        let is_port = |port: &str| port.parse::<u16>().is_ok_and(|port| port != 0);
        let is_endpoint =
            |endpoint: &str| endpoint.rsplit_once(':').is_some_and(|(host, port)| !host.is_empty() && is_port(port));
        if let Some(wrong) = self.endpoints.iter().find(|endpoint| !is_endpoint(endpoint)) {
            return invalid(format!("\"{wrong}\" is not an endpoint; use host:port, such as 127.0.0.1:7001"));
        }
        if !(1..=WINDOW_MAX).contains(&self.window) {
            return invalid(format!("the window is {}; use 1 to {WINDOW_MAX} requests", self.window));
        }
        if !(SESSION_TTL_MIN..=SESSION_TTL_MAX).contains(&self.session_ttl) {
            return invalid(format!("the session TTL is {:?}; use 1 s to 24 h", self.session_ttl));
        }
        if self.request_timeout.is_zero() {
            return invalid("the request timeout is zero; use a longer one".to_owned());
        }
        Ok(())
    }
}
