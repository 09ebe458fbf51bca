//! Sends HTTP requests as bytes, for headers, malformed requests and streams that the client library does not support.

use std::io::{BufRead, BufReader, ErrorKind, Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use serde_json::Value;

use crate::harness::TIMEOUT;

/// The head of a response, and the connection to read its body from.
pub struct Response {
    pub status: u16,
    headers: Vec<(String, String)>,
    stream: BufReader<TcpStream>,
}

impl Response {
    /// Panics if the header is missing.
    pub fn header(&self, name: &str) -> &str {
        let found = self.headers.iter().find(|(other, _)| other.eq_ignore_ascii_case(name));
        &found.unwrap_or_else(|| panic!("no {name} in {:?}", self.headers)).1
    }

    pub fn body(mut self) -> String {
        let mut body = String::new();
        self.stream.read_to_string(&mut body).unwrap();
        body
    }

    pub fn json(self) -> Value {
        let body = self.body();
        serde_json::from_str(&body).unwrap_or_else(|error| panic!("{error} in {body:?}"))
    }

    /// Asserts an error with this status and code, and returns the body.
    #[track_caller]
    pub fn into_error(self, status: u16, code: &str) -> Value {
        let found = self.status;
        let body = self.json();
        assert_eq!((found, &body["error"]), (status, &Value::from(code)), "{body}");
        body
    }

    /// Returns whether a stream sends nothing within this time.
    pub fn stays_quiet_for(mut self, time: Duration) -> bool {
        self.stream.get_ref().set_read_timeout(Some(time)).unwrap();
        !self.stream.fill_buf().is_ok_and(|bytes| !bytes.is_empty())
    }

    /// The next line of a stream; `None` at its end.
    pub fn line(&mut self) -> Option<String> {
        let mut line = String::new();
        match self.stream.read_line(&mut line) {
            Ok(0) => None,
            Ok(_) => Some(line.trim_end().to_owned()),
            // A killed node resets its connections.
            Err(error) if error.kind() == ErrorKind::ConnectionReset => None,
            Err(error) => panic!("cannot read a line: {error}"),
        }
    }
}

/// Sends a request to a node, `host:port`.
pub fn ask(node: &str, method: &str, path: &str, headers: &[(&str, &str)], body: &str) -> Response {
    // In HTTP 1.0 a body ends with its connection, without chunks.
    let mut head = format!("{method} {path} HTTP/1.0\r\nHost: {node}\r\nContent-Length: {}\r\n", body.len());
    for (name, value) in headers {
        head.push_str(&format!("{name}: {value}\r\n"));
    }
    send(node, format!("{head}\r\n{body}").as_bytes())
}

/// Sends these bytes, and reads the head of the response.
pub fn send(node: &str, bytes: &[u8]) -> Response {
    let mut stream = TcpStream::connect(node).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    // This may fail: a node may respond and close the connection before it has read everything.
    let _ = stream.write_all(bytes);
    let mut stream = BufReader::new(stream);
    let mut line = || {
        let mut line = String::new();
        stream.read_line(&mut line).expect("a response in time");
        line.trim_end().to_owned()
    };
    let status_line = line();
    let status = status_line.split(' ').nth(1).and_then(|status| status.parse().ok());
    let status = status.unwrap_or_else(|| panic!("no status in {status_line:?}"));
    let mut headers = Vec::new();
    loop {
        let header = line();
        let Some((name, value)) = header.split_once(": ") else { break };
        headers.push((name.to_owned(), value.to_owned()));
    }
    Response { status, headers, stream }
}
