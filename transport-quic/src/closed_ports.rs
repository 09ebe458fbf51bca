//! Reads the ICMP errors of the UDP socket, which show that a peer's port is closed.
//!
//! A host responds to a datagram for a crashed process with "port unreachable", but quinn ignores ICMP and waits for
//! its idle timeout. Linux queues these errors for a socket that asks for them (`IP_RECVERR` in ip(7)). They are not
//! authenticated, so they are only [hints](consensus_api::Transport::next_crash_hint).

use std::io::{self, IoSliceMut};
use std::net::{SocketAddr, UdpSocket};
use std::os::fd::AsRawFd;

use nix::errno::Errno;
use nix::sys::socket::ControlMessageOwned::{Ipv4RecvErr, Ipv6RecvErr};
use nix::sys::socket::{MsgFlags, SockaddrStorage, recvmsg, setsockopt, sockopt};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

/// The space for an error and for the other control messages that quinn has enabled.
const CONTROL_BYTES: usize = 512;

/// Reports the address of each closed port that the socket has sent to, until the socket fails.
pub(crate) async fn watch(socket: &AsyncFd<UdpSocket>, report: impl Fn(SocketAddr)) -> io::Result<()> {
    // A socket for both families needs both options.
    setsockopt(socket, sockopt::Ipv4RecvErr, &true)?;
    if socket.get_ref().local_addr()?.is_ipv6() {
        setsockopt(socket, sockopt::Ipv6RecvErr, &true)?;
    }
    loop {
        socket.async_io(Interest::ERROR, take_error).await?.into_iter().for_each(&report);
    }
}

/// Takes the next error from the queue, and returns its destination if the error is a closed port.
fn take_error(socket: &UdpSocket) -> io::Result<Option<SocketAddr>> {
    let (mut payload, mut control) = ([IoSliceMut::new(&mut [])], vec![0; CONTROL_BYTES]);
    let found =
        recvmsg::<SockaddrStorage>(socket.as_raw_fd(), &mut payload, Some(&mut control), MsgFlags::MSG_ERRQUEUE)?;
    let is_closed = found.cmsgs().into_iter().flatten().any(|message| match message {
        Ipv4RecvErr(error, _) | Ipv6RecvErr(error, _) => error.ee_errno == Errno::ECONNREFUSED as u32,
        _ => false,
    });
    let convert = |to: SockaddrStorage| {
        to.as_sockaddr_in().map(|it| (*it).into()).or(to.as_sockaddr_in6().map(|it| (*it).into()))
    };
    Ok(found.address.filter(|_| is_closed).and_then(convert))
}
