//! TCP and name lookups. Every error is that of the operating system, or of a simulation's [`Network`].

use std::fmt::Debug;
use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll};

use futures_util::future::BoxFuture;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::environment;

/// The network as one simulated process sees it.
pub trait Network {
    /// Resolves `host:port`.
    fn lookup(&self, address: &str) -> BoxFuture<'static, io::Result<Vec<SocketAddr>>>;
    /// Opens a connection.
    fn connect(&self, address: SocketAddr) -> BoxFuture<'static, io::Result<Box<dyn VirtualStream>>>;
    /// Listens at an address until the result is dropped.
    fn bind(&self, address: SocketAddr) -> io::Result<Box<dyn VirtualListener>>;
}

/// One end of a connection in a [`Network`].
pub trait VirtualStream: AsyncRead + AsyncWrite + Debug + Send + Sync + Unpin {
    /// Reads bytes without consuming them.
    fn poll_peek(&mut self, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>>;
    /// Returns the address of the other end.
    fn peer_addr(&self) -> SocketAddr;
}

/// A bound port in a [`Network`].
pub trait VirtualListener: Debug + Send + Sync {
    /// Takes the next connection.
    fn poll_accept(&self, context: &mut Context<'_>) -> Poll<Box<dyn VirtualStream>>;
    /// Returns the bound address.
    fn local_addr(&self) -> SocketAddr;
}

#[derive(Debug)]
enum Socket<O, V: ?Sized> {
    Os(O),
    Virtual(Box<V>),
}

/// Resolves `host:port`.
pub async fn lookup_host(address: &str) -> io::Result<Vec<SocketAddr>> {
    let lookup = environment::current().map(|environment| environment.network().lookup(address));
    match lookup {
        Some(lookup) => lookup.await,
        None => Ok(tokio::net::lookup_host(address).await?.collect()),
    }
}

/// A bound TCP port.
#[derive(Debug)]
pub struct TcpListener(Socket<tokio::net::TcpListener, dyn VirtualListener>);

impl TcpListener {
    /// Binds a port. Port 0 selects a free port.
    pub async fn bind(address: SocketAddr) -> io::Result<TcpListener> {
        let bound = environment::current().map(|environment| environment.network().bind(address));
        Ok(TcpListener(match bound {
            Some(bound) => Socket::Virtual(bound?),
            None => Socket::Os(tokio::net::TcpListener::bind(address).await?),
        }))
    }

    /// Waits for a connection, and returns it with the client's address. This method is cancel-safe.
    pub async fn accept(&self) -> io::Result<(Incoming, SocketAddr)> {
        match &self.0 {
            Socket::Os(listener) => {
                let (stream, from) = listener.accept().await?;
                Ok((Incoming(Socket::Os(stream.into_std()?)), from))
            }
            Socket::Virtual(listener) => {
                let stream = poll_fn(|context| listener.poll_accept(context)).await;
                let from = stream.peer_addr();
                Ok((Incoming(Socket::Virtual(stream)), from))
            }
        }
    }

    /// Returns the bound address.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        match &self.0 {
            Socket::Os(listener) => listener.local_addr(),
            Socket::Virtual(listener) => Ok(listener.local_addr()),
        }
    }

    /// Sets options of the operating system's socket.
    pub fn configure(&self, set: impl FnOnce(&tokio::net::TcpListener) -> io::Result<()>) -> io::Result<()> {
        if let Socket::Os(listener) = &self.0 { set(listener) } else { Ok(()) }
    }
}

/// An accepted connection that belongs to no thread yet.
#[derive(Debug)]
pub struct Incoming(Socket<std::net::TcpStream, dyn VirtualStream>);

impl Incoming {
    /// Lets the current thread poll the socket.
    pub fn register(self) -> io::Result<TcpStream> {
        Ok(TcpStream(match self.0 {
            Socket::Os(stream) => Socket::Os(tokio::net::TcpStream::from_std(stream)?),
            Socket::Virtual(stream) => Socket::Virtual(stream),
        }))
    }
}

/// A TCP connection.
#[derive(Debug)]
pub struct TcpStream(Socket<tokio::net::TcpStream, dyn VirtualStream>);

impl TcpStream {
    /// Opens a connection that sends small writes at once.
    pub async fn connect(address: SocketAddr) -> io::Result<TcpStream> {
        let connecting = environment::current().map(|environment| environment.network().connect(address));
        let stream = TcpStream(match connecting {
            Some(connecting) => Socket::Virtual(connecting.await?),
            None => Socket::Os(tokio::net::TcpStream::connect(address).await?),
        });
        stream.configure(|socket| socket.set_nodelay(true)).map(|()| stream)
    }

    /// Waits for bytes, and copies them without consuming them. Returns their number, which is zero at the end.
    pub async fn peek(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match &mut self.0 {
            Socket::Os(stream) => stream.peek(buffer).await,
            Socket::Virtual(stream) => {
                let mut buffer = ReadBuf::new(buffer);
                poll_fn(|context| stream.poll_peek(context, &mut buffer)).await.map(|()| buffer.filled().len())
            }
        }
    }

    /// Returns the address of the other end.
    pub fn peer_addr(&self) -> io::Result<SocketAddr> {
        match &self.0 {
            Socket::Os(stream) => stream.peer_addr(),
            Socket::Virtual(stream) => Ok(stream.peer_addr()),
        }
    }

    /// Sets options of the operating system's socket.
    pub fn configure(&self, set: impl FnOnce(&tokio::net::TcpStream) -> io::Result<()>) -> io::Result<()> {
        if let Socket::Os(stream) = &self.0 { set(stream) } else { Ok(()) }
    }
}

impl AsyncRead for TcpStream {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        match &mut self.get_mut().0 {
            Socket::Os(stream) => Pin::new(stream).poll_read(context, buffer),
            Socket::Virtual(stream) => Pin::new(stream).poll_read(context, buffer),
        }
    }
}

impl AsyncWrite for TcpStream {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        match &mut self.get_mut().0 {
            Socket::Os(stream) => Pin::new(stream).poll_write(context, bytes),
            Socket::Virtual(stream) => Pin::new(stream).poll_write(context, bytes),
        }
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match &mut self.get_mut().0 {
            Socket::Os(stream) => Pin::new(stream).poll_write_vectored(context, parts),
            Socket::Virtual(stream) => Pin::new(stream).poll_write_vectored(context, parts),
        }
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut self.get_mut().0 {
            Socket::Os(stream) => Pin::new(stream).poll_flush(context),
            Socket::Virtual(stream) => Pin::new(stream).poll_flush(context),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut self.get_mut().0 {
            Socket::Os(stream) => Pin::new(stream).poll_shutdown(context),
            Socket::Virtual(stream) => Pin::new(stream).poll_shutdown(context),
        }
    }
}
