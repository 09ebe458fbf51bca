//! Headless Chromium, driven by the W3C WebDriver protocol.

use std::process::Command;

use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::Request;
use hyper_util::client::legacy::Client;
use hyper_util::rt::TokioExecutor;
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::net::TcpStream;

use crate::harness::{POLL, TIMEOUT, free_port, poll_every, wait_for};
use crate::tools::Background;

pub struct Browser {
    session_url: String,
    _driver: Background,
    _home: TempDir,
}

impl Browser {
    pub async fn start() -> Browser {
        let (port, home) = (free_port(), TempDir::new().unwrap());
        let folders = ["HOME", "TMPDIR"].map(|name| (name, home.path()));
        let driver = Background::start(Command::new("chromedriver").arg(format!("--port={port}")).envs(folders));
        wait_for("chromedriver listens", async || TcpStream::connect(("127.0.0.1", port)).await.ok()).await;
        // Chromium's sandbox does not start for root or in most containers.
        let args = ["--headless", "--no-sandbox", "--disable-gpu", "--disable-dev-shm-usage", "--no-proxy-server"];
        let url = format!("http://127.0.0.1:{port}/session");
        let session =
            post(&url, json!({"capabilities": {"alwaysMatch": {"goog:chromeOptions": {"args": args}}}})).await;
        let session_url = format!("{url}/{}", session["sessionId"].as_str().unwrap());
        Browser { session_url, _driver: driver, _home: home }
    }

    async fn command(&self, path: &str, body: Value) -> Value {
        post(&format!("{}/{path}", self.session_url), body).await
    }

    pub async fn open(&self, url: &str) {
        self.command("url", json!({"url": url})).await;
    }

    pub async fn reload(&self) {
        self.command("refresh", json!({})).await;
    }

    /// Clicks the first element that an XPath selects, as a mouse does. A hidden or covered element fails the test.
    pub async fn click(&self, xpath: &str) {
        let found = self.command("element", json!({"using": "xpath", "value": xpath})).await;
        let element = found.as_object().unwrap().values().next().unwrap().as_str().unwrap();
        self.command(&format!("element/{element}/click"), json!({})).await;
    }

    /// Emulates the width, because a window cannot be as narrow as a phone.
    pub async fn set_width(&self, width_px: u32) {
        let screen = json!({"width": width_px, "height": 900, "deviceScaleFactor": 1, "mobile": false});
        self.command("goog/cdp/execute", json!({"cmd": "Emulation.setDeviceMetricsOverride", "params": screen})).await;
        self.wait_until(&format!("innerWidth === {width_px}")).await;
    }

    /// Runs the body of a function in the page. `all(selector)` lists elements, and `text(selector)` joins their texts.
    pub async fn run(&self, script: &str) -> Value {
        let script = format!(
            "const all = (selector) => [...document.querySelectorAll(selector)];
             const text = (selector) => all(selector).map((element) => element.textContent).join();
             {script}"
        );
        self.command("execute/sync", json!({"script": script, "args": []})).await
    }

    pub async fn wait_until(&self, condition: &str) {
        let script = format!("return {condition}");
        poll_every(20 * POLL, condition, async || (self.run(&script).await == true).then_some(())).await;
    }

    /// Exceptions and violations of the content security policy.
    pub async fn errors(&self) -> Vec<Value> {
        let log = self.command("se/log", json!({"type": "browser"})).await;
        let is_error = |line: &&Value| line["level"] == "SEVERE" && line["source"] != "network";
        log.as_array().unwrap().iter().filter(is_error).cloned().collect()
    }
}

async fn post(url: &str, body: Value) -> Value {
    let request = Request::post(url).body(Full::new(Bytes::from(body.to_string()))).unwrap();
    let client = Client::builder(TokioExecutor::new()).build_http();
    let (head, response) =
        tokio::time::timeout(2 * TIMEOUT, client.request(request)).await.unwrap().unwrap().into_parts();
    let mut response: Value = serde_json::from_slice(&response.collect().await.unwrap().to_bytes()).unwrap();
    assert!(head.status.is_success(), "{body}: {response}");
    response["value"].take()
}
