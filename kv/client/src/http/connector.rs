//! The address of a node's HTTP server, and connections to it with or without TLS.

use std::error::Error;
use std::task::{Context, Poll};
use std::time::Duration;
use std::{fmt, io};

use futures_util::future::BoxFuture;
use hyper::Uri;
use hyper::http::uri::{Authority, Scheme};
use hyper_rustls::{HttpsConnector, MaybeHttpsStream};
use hyper_util::client::legacy;
use rustls::{AlertDescription, CertificateError};
use tower_service::Service;

use super::tcp::{Socket, TcpConnector};
use crate::error::HttpError;
use crate::tls::{ClientTls, OLD_TLS, OTHER_HOST, lacks_tls13};

/// The time limit for name lookup, TCP and TLS together.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Endpoint {
    is_https: bool,
    /// Whether the user explicitly asked for plain HTTP by writing `http://`.
    is_plain_on_purpose: bool,
    authority: Authority,
}

impl Endpoint {
    /// Parses `host:port`. Without an `http://` or `https://` prefix, a client that has certificates uses HTTPS.
    pub(super) fn parse(text: &str, has_tls: bool) -> Result<Endpoint, HttpError> {
        let invalid = |reason: &str| HttpError::Endpoint { endpoint: text.to_owned(), reason: reason.to_owned() };
        let (is_https, bare) = match text.trim().split_once("://") {
            Some(("http", bare)) => (false, bare),
            Some(("https", bare)) if has_tls => (true, bare),
            Some(("https", _)) => return Err(invalid("https needs the cluster's CA (--tls-dir)")),
            _ => (has_tls, text.trim()),
        };
        let authority: Authority = bare.trim_end_matches('/').parse().map_err(|_| invalid("expected host:port"))?;
        let is_plain_on_purpose = text.trim().starts_with("http://");
        match authority.port_u16() {
            Some(_) if !authority.as_str().contains('@') => Ok(Endpoint { is_https, is_plain_on_purpose, authority }),
            _ => Err(invalid("expected a host and a port, and nothing else")),
        }
    }

    /// Returns the target of a redirect from this endpoint. A redirect never downgrades HTTPS to plain HTTP.
    pub(super) fn redirect(&self, location: Uri) -> Option<Endpoint> {
        let is_https = self.is_https || location.scheme() == Some(&Scheme::HTTPS);
        Some(Endpoint { is_https, authority: location.into_parts().authority?, ..*self })
    }

    /// Returns the endpoint of a member whose HTTP address this endpoint has named. The rule of a redirect applies.
    pub(super) fn member(&self, address: &str) -> Option<Endpoint> {
        self.redirect(address.parse().ok()?)
    }

    /// Returns whether a password or token may be sent to this endpoint. A user who forgets to configure certificates
    /// must not send secrets over a network in the clear.
    pub(super) fn may_get_secrets(&self) -> bool {
        let host = self.authority.host().trim_matches(['[', ']']);
        let is_loopback = host == "localhost" || host.parse::<std::net::IpAddr>().is_ok_and(|ip| ip.is_loopback());
        self.is_https || self.is_plain_on_purpose || is_loopback
    }

    pub(super) fn uri(&self, path_and_query: &str) -> Result<Uri, hyper::http::Error> {
        let scheme = if self.is_https { Scheme::HTTPS } else { Scheme::HTTP };
        Uri::builder().scheme(scheme).authority(self.authority.clone()).path_and_query(path_and_query).build()
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", if self.is_https { "https://" } else { "" }, self.authority)
    }
}

/// Opens each connection with the latest certificates.
#[derive(Clone, Debug)]
pub(super) struct Connector {
    tcp: TcpConnector,
    tls: Option<ClientTls>,
}

impl Connector {
    pub(super) fn new(tls: Option<ClientTls>) -> Connector {
        Connector { tcp: TcpConnector::default(), tls }
    }
}

impl Service<Uri> for Connector {
    type Response = MaybeHttpsStream<Socket>;
    type Error = Box<dyn Error + Send + Sync>;
    type Future = BoxFuture<'static, Result<Self::Response, Self::Error>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        self.tcp.poll_ready(context).map_err(Into::into)
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let Connector { mut tcp, tls } = self.clone();
        Box::pin(async move {
            if uri.scheme() != Some(&Scheme::HTTPS) {
                return Ok(MaybeHttpsStream::Http(tcp.call(uri).await?));
            }
            let Some(tls) = tls else { return Err("the leader requires HTTPS, and this client has no CA".into()) };
            let config = tls.config(b"http/1.1").await;
            let connecting = HttpsConnector::from((tcp, config)).call(uri);
            runtime::time::timeout(HANDSHAKE_TIMEOUT, connecting).await.map_err(|_| "the TLS handshake timed out")?
        })
    }
}

/// Describes the error if the node cannot have read the request, usually because one side rejected the other's
/// certificate. In TLS 1.3 a client learns that it was rejected only after it has connected.
pub(super) fn not_sent(error: &legacy::Error) -> Option<&'static str> {
    let tls = tls_error(error);
    if error.is_connect() && matches!(tls, Some(rustls::Error::InvalidMessage(_))) {
        return Some("it does not speak TLS, so its address needs http://");
    }
    if tls.is_some_and(lacks_tls13) {
        return Some(OLD_TLS);
    }
    // Over HTTP/1, hyper cancels only requests that it has not begun to write.
    let is_canceled = error.source().and_then(|source| source.downcast_ref()).is_some_and(hyper::Error::is_canceled);
    tls.and_then(rejected_certificate).or(is_canceled.then_some("the node closed the new connection"))
}

fn rejected_certificate(error: &rustls::Error) -> Option<&'static str> {
    use AlertDescription::{BadCertificate, CertificateExpired, DecryptError, UnknownCA};
    match error {
        rustls::Error::InvalidCertificate(CertificateError::ExpiredContext { .. }) => {
            Some("the node's certificate has expired")
        }
        rustls::Error::InvalidCertificate(CertificateError::NotValidYetContext { .. }) => {
            Some("the node's certificate is not valid yet")
        }
        rustls::Error::InvalidCertificate(CertificateError::NotValidForNameContext { .. }) => Some(OTHER_HOST),
        rustls::Error::InvalidCertificate(_) => Some("the node's certificate is of another CA or cluster"),
        rustls::Error::AlertReceived(CertificateExpired) => {
            Some("this client's certificate has expired or is not valid yet")
        }
        rustls::Error::AlertReceived(BadCertificate | DecryptError | UnknownCA) => {
            Some("the node does not trust this client's certificate")
        }
        _ => None,
    }
}

fn tls_error<'a>(error: &'a (dyn Error + 'static)) -> Option<&'a rustls::Error> {
    // The `source` of an `io::Error` skips the error that it wraps.
    match error.downcast_ref::<io::Error>() {
        Some(wrapper) => tls_error(wrapper.get_ref()?),
        None => error.downcast_ref().or_else(|| tls_error(error.source()?)),
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn a_client_with_certificates_uses_https_unless_told_otherwise() {
        for (text, uri) in
            [("h:1", "https://h:1/"), ("https://[::1]:1/", "https://[::1]:1/"), ("http://h:1", "http://h:1/")]
        {
            assert_eq!(Endpoint::parse(text, true).unwrap().uri("/").unwrap(), uri);
        }
    }

    #[test]
    fn a_redirect_never_leaves_https() {
        for (from, to) in [("https://a:1", "http://b:2/"), ("http://a:1", "https://b:2/")] {
            let leader = Endpoint::parse(from, true).unwrap().redirect(to.parse().unwrap()).unwrap();
            assert_eq!(leader.to_string(), "https://b:2");
        }
    }
}
