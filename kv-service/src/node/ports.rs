//! The ports on which a node serves clients, and their threads.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use etcd_api::EtcdPort;
use futures_util::FutureExt;
use futures_util::future::OptionFuture;
use kv_cli::stop::Stop;
use kv_core::Service;
use kv_core::certificates::Certificates;
use kv_core::listener::{AnonymousMemory, Listener, ListenerConfig};
use kv_server::http::{self};
use kv_server::native;
use runtime::ThreadPool;
use tokio::sync::{Notify, watch};

use crate::config::NodeConfig;
use crate::error::ServiceError;
use crate::{certificates, file_limit};

/// How long a step of the start may block before the temporary server responds. Until then, requests wait.
const SILENCE_MAX: Duration = Duration::from_millis(500);
/// How long a step of the start may delay a stop.
const STOP_DELAY_MAX: Duration = Duration::from_secs(2);

pub(super) struct Ports {
    http: Arc<Listener>,
    etcd: Option<EtcdPort>,
    native: Arc<Listener>,
    /// A large HTTP request takes milliseconds to parse and encode, so these threads steal work from each other.
    http_threads: ThreadPool,
    /// See [`http::waiting_router`].
    pub(super) pod_state: watch::Sender<Option<String>>,
}

impl Ports {
    /// Binds the TCP ports, and loads the node's certificates. A node does this first, so that a port in use is
    /// reported before anything is written.
    pub(super) async fn bind(config: &NodeConfig) -> Result<(Ports, Certificates), ServiceError> {
        let http_threads =
            ThreadPool::per_cpu("http").map_err(ServiceError::io("cannot start the threads of the HTTP server"))?;
        let (address, per_address_max) = (config.http, config.connections_per_address);
        let binding =
            Listener::bind(ListenerConfig { address, files_max: file_limit::http_connections_max(), per_address_max });
        let bound = http_threads.handle().spawn(binding).await.unwrap_or_else(|panic| Err(panic.into()));
        let http = bound.map_err(|source| ServiceError::HttpListen { address, source })?;
        let certificates = certificates::load(config)?;
        let names = [&config.http_names[..], certificates.tls().hosts()].concat();
        let budget = AnonymousMemory::new(config.memory);
        let http = http.with_budget(&budget).with_names(&names).with_tls(certificates.clone(), config.requires_https());
        let (address, files_max) = (config.listen, file_limit::native_connections_max());
        let bound = Listener::bind_native(ListenerConfig { address, files_max, per_address_max }, certificates.clone());
        let native = Arc::new(
            bound.await.map_err(|source| ServiceError::NativeListen { address, source })?.with_budget(&budget),
        );
        let mut etcd = None;
        if let Some(address) = config.etcd {
            let bound = EtcdPort::bind(address, config.requires_tls_on(address), &http).await;
            etcd = Some(bound.map_err(|source| ServiceError::EtcdListen { address, source })?);
        }
        Ok((
            Ports { http: Arc::new(http), etcd, native, http_threads, pod_state: watch::Sender::new(None) },
            certificates,
        ))
    }

    /// Returns the address of the native protocol, with the actual port if port 0 was requested. The transport binds it
    /// for UDP, so the address of a member is valid for peers and for clients.
    pub(super) fn native_address(&self) -> SocketAddr {
        self.native.local_addr()
    }

    pub(super) fn http_address(&self) -> SocketAddr {
        self.http.local_addr()
    }

    pub(super) fn etcd_address(&self) -> Option<SocketAddr> {
        self.etcd.as_ref().map(EtcdPort::local_addr)
    }

    /// Responds to HTTP requests with 503 and `progress` until `step` completes. Returns `None` if the node is
    /// stopped first. The step may block its thread, because the responses come from the HTTP threads.
    pub(super) async fn wait_for<R>(
        &self,
        step: impl Future<Output = R>,
        progress: &watch::Sender<String>,
        stop: &mut Stop,
    ) -> Option<R> {
        let (listener, router) =
            (self.http.clone(), http::waiting_router(progress.subscribe(), self.pod_state.subscribe()));
        let step_waits = Arc::new(Notify::new());
        let may_serve = step_waits.clone();
        let server = async move {
            // A timeout means that the step blocks.
            let _ = runtime::time::timeout(SILENCE_MAX, may_serve.notified()).await;
            http::serve(&listener, router, Box::pin(std::future::pending())).await;
        };
        let temporary_server = self.http_threads.handle().spawn(server).abort_on_drop();
        let _exit = self.http_threads.handle().spawn(exit_if_stop_is_ignored()).abort_on_drop();
        let _etcd_server = self.etcd.as_ref().map(|etcd| etcd.spawn_while_starting(progress.subscribe()));
        let serving = async {
            step_waits.notify_one();
            std::future::pending::<()>().await
        };
        let outcome = tokio::select! {
            // Poll the step first. If it completes quickly, no connection may reach the temporary server: the
            // connection would be closed during the client's first write, whose outcome would then be unknown.
            biased;
            outcome = step => Some(outcome),
            _ = serving => None,
            reason = stop.requested() => {
                tracing::info!(?reason, "stopped before the node joined a cluster");
                None
            }
        };
        temporary_server.shutdown().await;
        outcome
    }

    /// Serves all client APIs until `stop` completes, and then lets the requests in progress finish. All threads
    /// outlive this call, because a thread of one port may run a batch for the clients of another port.
    pub(super) async fn serve(&self, service: Arc<Service>, stop: impl Future<Output = ()>) {
        let (stopping, runtime) = (watch::Sender::new(false), self.http_threads.handle());
        let stopped = || is_set(stopping.subscribe()).boxed();
        let native = native::spawn(self.native.clone(), service.clone(), runtime.clone(), stopped());
        let etcd = OptionFuture::from(self.etcd.as_ref().map(|etcd| etcd.spawn(service.clone(), stopped())));
        let (listener, router, http_stopped) = (self.http.clone(), http::router(service.clone()), stopped());
        let http = runtime.spawn(async move { http::serve(&listener, router, http_stopped).await });
        let stop = async {
            stop.await;
            // Watches do not end by themselves.
            service.watch().stop();
            stopping.send_replace(true);
        };
        // A server's task fails only by a panic, which has been logged.
        let _ = tokio::join!(stop, http, native, etcd);
    }
}

/// Ends the process if it is asked to stop, and a step of its start keeps blocking. To the data, that is a crash.
async fn exit_if_stop_is_ignored() {
    let Ok(mut stop) = Stop::listen(false) else { return std::future::pending().await };
    let reason = stop.requested().await;
    runtime::time::sleep(STOP_DELAY_MAX).await;
    crate::telemetry::print_last_line(format!("stopped during a slow step of the start: {reason:?}"));
    std::process::exit(0)
}

/// Completes once the value is true, or its sender is gone.
async fn is_set(mut value: watch::Receiver<bool>) {
    let _ = value.wait_for(|value| *value).await;
}
