//! A service registry: instances register their addresses by ephemeral keys, and observers watch them.
//!
//! ```text
//!   services/web/1 = 10.0.0.1:80 ┐  each exists as long as its instance's session
//!   services/web/2 = 10.0.0.2:80 ┘         │
//!                                          ▼
//!   observer: scan, then watch from the scan's revision on ──▶ added and removed instances
//! ```
//!
//! `cargo run --bin registry -- 127.0.0.1:7001` shows this on a cluster of development nodes.

use std::collections::BTreeMap;
use std::error::Error;

use bytes::Bytes;
use kv_client::{Client, ClientError, Expect, KeyRange};

/// Registers an instance. The key exists as long as the client's session.
async fn register(client: &Client, instance: &str, address: &str) -> Result<(), ClientError> {
    let key = format!("services/web/{instance}");
    loop {
        match client.put_ephemeral(key.clone(), address.to_owned(), Expect::Any).await {
            Ok(_) => return Ok(()),
            // Registering twice is harmless, and a new session must register again.
            Err(ClientError::Unknown { .. } | ClientError::SessionExpired) => {}
            Err(error) => return Err(error),
        }
    }
}

/// The registered instances, kept up to date.
struct Registry {
    instances: BTreeMap<Bytes, Bytes>,
    watch: kv_client::Watch,
}

impl Registry {
    /// Reads the instances and watches for changes. The watch begins first, so no change is missed; a change that the
    /// scan includes is applied twice, which is harmless.
    async fn open(client: &Client) -> Result<Registry, ClientError> {
        let watch = client.watch("services/web/", None).await?;
        let mut instances = BTreeMap::new();
        let mut scan = client.scan(KeyRange::prefix("services/web/"));
        while let Some(found) = scan.next().await {
            let found = found?;
            instances.insert(found.key.0, found.item.value.0);
        }
        Ok(Registry { instances, watch })
    }

    /// Waits for the next change.
    async fn change(&mut self) -> Result<(), ClientError> {
        let ended = || ClientError::NoResponse { reason: "the watch has ended".to_owned() };
        let change = self.watch.next().await.ok_or_else(ended)??;
        match change.item {
            Some(item) => self.instances.insert(change.key.0, item.value.0),
            None => self.instances.remove(&change.key.0),
        };
        Ok(())
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let endpoints = std::env::args().nth(1).unwrap_or_else(|| "127.0.0.1:7001".to_owned());
    let connect = || Client::builder().endpoints(endpoints.split(',')).development().connect();
    let (observer, first, second) = (connect().await?, connect().await?, connect().await?);
    register(&first, "1", "10.0.0.1:80").await?;
    let mut registry = Registry::open(&observer).await?;
    println!("there is {:?}", registry.instances);
    register(&second, "2", "10.0.0.2:80").await?;
    while registry.instances.len() < 2 {
        registry.change().await?;
    }
    println!("now there are {:?}", registry.instances);
    first.close().await?;
    while registry.instances.len() > 1 {
        registry.change().await?;
    }
    println!("one has gone: {:?}", registry.instances);
    second.close().await?;
    Ok(observer.close().await?)
}
