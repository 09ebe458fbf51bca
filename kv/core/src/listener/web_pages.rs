//! Rejects requests that a foreign web page sends through a user's browser.
//!
//! Until authentication is enabled, every client that can connect may write. A browser on the same machine or network
//! can connect, and sends what any page asks for. The browser sets these headers, and pages cannot change them:
//!
//! | header | accepted |
//! | --- | --- |
//! | `Host` | an IP address, a name without a dot, this machine's name, or a name from `--http` or `--http-name` |
//! | `Origin` | none, or the address in `Host` |
//! | `Sec-Fetch-Site` | none, `same-origin` or `none` (typed by the user) |
//! | `Content-Type` | any but `multipart/form-data`, which only forms send |
//!
//! `Host` matters because of DNS rebinding: the owner of `evil.example` serves a page, and then points that name at
//! this node. The browser then treats the page and the node as the same origin. An IP address cannot be rebound, even
//! if the port is forwarded from another machine. Neither can a name without a dot, such as `localhost` or a
//! container's name, because it is not in the public DNS.
//!
//! Requests without `Origin` are accepted, because programs do not send that header. The other content types of forms
//! cannot be rejected, because `curl -d` sends one of them.

use std::net::IpAddr;
use std::sync::Arc;

use http::header::{CONTENT_TYPE, HOST, ORIGIN};
use http::uri::Authority;
use http::{HeaderMap, HeaderName, Request};
use kv_api::protocol::ErrorCode;

use crate::error::Error;

const SEC_FETCH_SITE: HeaderName = HeaderName::from_static("sec-fetch-site");

/// The host names under which clients may reach this node.
#[derive(Clone, Debug, Default)]
pub struct HostNames(Arc<[String]>);

impl HostNames {
    /// Accepts these names, and the machine's own name.
    pub(super) fn new(names: &[String]) -> HostNames {
        let machine = rustix::system::uname().nodename().to_string_lossy().into_owned();
        HostNames(names.iter().cloned().chain([machine]).collect())
    }

    /// Checks that the request does not come from a foreign web page. HTTP/2 carries the host in the URI, so this
    /// method copies it to the `Host` header.
    ///
    /// # Errors
    /// The code is [`ErrorCode::Forbidden`] if a foreign page may have sent the request, and [`ErrorCode::BadInput`]
    /// for an invalid header.
    pub fn check<B>(&self, request: &mut Request<B>) -> Result<(), Error> {
        if let Some(host) = request.uri().authority().and_then(|host| host.as_str().parse().ok()) {
            request.headers_mut().insert(HOST, host);
        }
        check(request.headers(), self)
    }

    fn accept(&self, host: &str) -> bool {
        let host = host.trim_start_matches('[').trim_end_matches([']', '.']);
        let is_local = !host.is_empty() && !host.contains('.');
        // The names of a certificate may include a wildcard, which stands for one label.
        let matches = |name: &String| match (name.strip_prefix("*."), host.split_once('.')) {
            (Some(domain), Some((_, parent))) => parent.eq_ignore_ascii_case(domain),
            _ => host.eq_ignore_ascii_case(name),
        };
        is_local || host.parse::<IpAddr>().is_ok() || self.0.iter().any(matches)
    }
}

/// Returns the trimmed value of a header that may occur at most once, or `None` if the header is missing.
///
/// # Errors
/// The code is [`ErrorCode::BadInput`] if the header occurs twice or is not plain text.
pub fn single_header<'a>(headers: &'a HeaderMap, name: &str) -> Result<Option<&'a str>, Error> {
    let mut values = headers.get_all(name).iter();
    match (values.next(), values.next()) {
        (None, _) => Ok(None),
        (Some(value), None) => match value.to_str() {
            Ok(text) => Ok(Some(text.trim())),
            Err(_) => Err(Error::bad_input(format!("invalid header {name}; use plain text"))),
        },
        (Some(_), Some(_)) => Err(Error::bad_input(format!("header {name} occurs twice; send it once"))),
    }
}

fn check(headers: &HeaderMap, names: &HostNames) -> Result<(), Error> {
    let forbidden = |message: String| Err(Error::refused(ErrorCode::Forbidden, message));
    // Every browser sends `Host`, so a request without it comes from a program.
    let host = single_header(headers, HOST.as_str())?.unwrap_or_default();
    let name = host.parse::<Authority>().map(|authority| authority.host().to_owned()).unwrap_or_default();
    if !host.is_empty() && !names.accept(&name) {
        return forbidden(format!(
            "this node does not know the name '{name}', which a web page may have given it; use an IP address, or start the \
             node with --http-name {name}"
        ));
    }
    let origin = single_header(headers, ORIGIN.as_str())?;
    let is_foreign = |origin: &str| origin.split_once("://").is_none_or(|(_, from)| !from.eq_ignore_ascii_case(host));
    if let Some(origin) = origin.filter(|origin| is_foreign(origin)) {
        return forbidden(format!("a web page of '{origin}' may not use this node; send the request from a program"));
    }
    if let Some(site) =
        single_header(headers, SEC_FETCH_SITE.as_str())?.filter(|site| !["same-origin", "none"].contains(site))
    {
        return forbidden(format!("a '{site}' web page may not use this node; send the request from a program"));
    }
    if single_header(headers, CONTENT_TYPE.as_str())?.is_some_and(|kind| kind.starts_with("multipart/form-data")) {
        return forbidden("no request takes a form; send the value itself as the body".to_owned());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    fn outcome(headers: &[(&'static str, &str)]) -> Result<(), ErrorCode> {
        let headers = headers.iter().map(|(name, value)| (HeaderName::from_static(name), value.parse().unwrap()));
        check(&headers.collect(), &HostNames::new(&["kv.example".to_owned(), "*.pods.example".to_owned()]))
            .map_err(|error| error.code())
    }

    #[test]
    fn programs_and_the_nodes_own_pages_are_served() {
        let hosts =
            ["127.0.0.1:8001", "10.1.2.3", "[::1]:8001", "localhost:9", "LOCALHOST.", "node-1:8001", "kv.example:80"];
        for host in hosts {
            assert_eq!(outcome(&[("host", host)]), Ok(()), "{host}");
            let origin = format!("http://{host}");
            assert_eq!(outcome(&[("host", host), ("origin", &origin), ("sec-fetch-site", "same-origin")]), Ok(()));
        }
        assert_eq!(outcome(&[]), Ok(()));
        let typed = [("host", "localhost:8001"), ("sec-fetch-site", "none")];
        assert_eq!(outcome(&typed), Ok(()));
        let curl = [("host", "localhost:8001"), ("content-type", "application/x-www-form-urlencoded")];
        assert_eq!(outcome(&curl), Ok(()));
    }

    #[test]
    fn a_wildcard_stands_for_one_label() {
        let hosts = ["a.pods.example:1", "a.b.pods.example", "pods.example", "a.xpods.example"];
        assert_eq!(hosts.map(|host| outcome(&[("host", host)]).is_ok()), [true, false, false, false]);
    }

    #[test]
    fn every_header_of_a_foreign_page_is_rejected() {
        let local = ("host", "127.0.0.1:8001");
        for headers in [
            // DNS rebinding.
            &[("host", "evil.example:8001"), ("origin", "http://evil.example:8001")][..],
            &[("host", "evil.example:8001")],
            &[("host", "127.0.0.1.evil.example")],
            &[("host", "user@127.0.0.1@evil.example")],
            &[local, ("origin", "http://evil.example")],
            // Another server on this machine.
            &[local, ("origin", "http://127.0.0.1:3000")],
            &[local, ("origin", "null")],
            &[local, ("sec-fetch-site", "cross-site")],
            &[local, ("sec-fetch-site", "same-site")],
            &[local, ("content-type", "multipart/form-data; boundary=x")],
        ] {
            assert_eq!(outcome(headers), Err(ErrorCode::Forbidden), "{headers:?}");
        }
    }
}
