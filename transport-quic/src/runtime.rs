//! The runtime of the QUIC endpoint: tokio, with fewer system calls and timers than quinn's own.

use std::future::Future;
use std::io::{self, IoSliceMut};
use std::net::{SocketAddr, UdpSocket};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use quinn::udp::{RecvMeta, Transmit, UdpSocketState};
use quinn::{AsyncTimer, AsyncUdpSocket, Runtime, UdpPoller};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::time::{Sleep, sleep_until};

use crate::datagram_size::RECEIVE_SEGMENTS_MAX;

/// How long a connection waits after it has found the socket's buffer full. The socket is not polled for free space:
/// Linux reports that after every datagram, and after an ICMP error tokio takes the socket as writable for ever.
const FULL_BUFFER_PAUSE: Duration = Duration::from_millis(1);
/// A timer that is postponed by more than this is replaced. Its connection is idle, and would wake the thread in vain.
const LAZY_DELAY_MAX: Duration = Duration::from_millis(20);

#[derive(Debug)]
pub(crate) struct QuicRuntime;

impl Runtime for QuicRuntime {
    fn new_timer(&self, at: Instant) -> Pin<Box<dyn AsyncTimer>> {
        Box::pin(LazyTimer { at, sleep: Box::pin(sleep_until(at.into())) })
    }

    fn spawn(&self, future: Pin<Box<dyn Future<Output = ()> + Send>>) {
        tokio::spawn(future);
    }

    fn wrap_udp_socket(&self, socket: UdpSocket) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        Ok(Socket::new(socket)?)
    }
}

/// A timer that is cheap to postpone. A connection postpones its timer with almost every packet, and the timer rarely
/// expires. So after a short delay tokio's timer is left alone, and is only moved when it fires early.
#[derive(Debug)]
struct LazyTimer {
    at: Instant,
    /// Never later than `at`.
    sleep: Pin<Box<Sleep>>,
}

impl AsyncTimer for LazyTimer {
    fn reset(mut self: Pin<&mut Self>, at: Instant) {
        self.at = at;
        let armed = self.sleep.deadline().into_std();
        if at < armed {
            self.sleep.as_mut().reset(at.into());
        } else if at > armed + LAZY_DELAY_MAX {
            // After `reset`, tokio would still wake at the earlier time.
            self.sleep.set(sleep_until(at.into()));
        }
    }

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        loop {
            ready!(Future::poll(self.sleep.as_mut(), context));
            let at = self.at.into();
            if self.sleep.deadline() >= at {
                return Poll::Ready(());
            }
            self.sleep.as_mut().reset(at);
        }
    }
}

#[derive(Debug)]
pub(crate) struct Socket {
    pub(crate) io: AsyncFd<UdpSocket>,
    state: UdpSocketState,
    /// Whether a send has found the buffer full since a connection last waited.
    was_full: AtomicBool,
}

impl Socket {
    pub(crate) fn new(socket: UdpSocket) -> io::Result<Arc<Socket>> {
        let state = UdpSocketState::new((&socket).into())?;
        #[allow(unsafe_code)]
        // SAFETY: a `UdpSocket` owns its descriptor, and nothing takes the socket out of `io` or replaces it.
        let io = unsafe { AsyncFd::register_with_interest(socket, Interest::READABLE | Interest::ERROR) }?;
        Ok(Arc::new(Socket { io, state, was_full: AtomicBool::new(false) }))
    }
}

impl AsyncUdpSocket for Socket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Box::pin(SendPoller { socket: self, pause: None })
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        // An ICMP error for one peer fails the next send to any peer, so the datagram gets a second attempt.
        let sent = self.state.try_send((&self.io).into(), transmit);
        sent.or_else(|_| self.state.send((&self.io).into(), transmit))
            .inspect_err(|_| self.was_full.store(true, Ordering::Relaxed))
    }

    /// Receives a batch of datagrams. Fewer datagrams than buffers mean that the socket is empty, which saves a system
    /// call to find that out. `WouldBlock` tells tokio so, and tokio ignores it if another datagram has arrived since.
    fn poll_recv(
        &self,
        context: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        loop {
            let mut readiness = ready!(self.io.poll_read_ready(context))?;
            let mut received = None;
            // An error concerns an earlier datagram that was sent, and is gone once it was read.
            let _ = readiness.try_io(|io| {
                let count = self.state.recv(io.into(), buffers, meta)?;
                received = Some(count);
                if count < buffers.len() { Err(io::ErrorKind::WouldBlock.into()) } else { Ok(()) }
            });
            if let Some(count) = received {
                return Poll::Ready(Ok(count));
            }
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.io.get_ref().local_addr()
    }

    fn may_fragment(&self) -> bool {
        self.state.may_fragment()
    }

    fn max_transmit_segments(&self) -> usize {
        self.state.max_gso_segments()
    }

    fn max_receive_segments(&self) -> usize {
        self.state.gro_segments().min(RECEIVE_SEGMENTS_MAX)
    }
}

/// Waits until a connection may try to send again.
#[derive(Debug)]
struct SendPoller {
    socket: Arc<Socket>,
    pause: Option<Pin<Box<Sleep>>>,
}

impl UdpPoller for SendPoller {
    fn poll_writable(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.pause.is_none() && self.socket.was_full.load(Ordering::Relaxed) {
            self.socket.was_full.store(false, Ordering::Relaxed);
            self.pause = Some(Box::pin(tokio::time::sleep(FULL_BUFFER_PAUSE)));
        }
        if let Some(pause) = &mut self.pause {
            ready!(Future::poll(pause.as_mut(), context));
            self.pause = None;
        }
        Poll::Ready(Ok(()))
    }
}
