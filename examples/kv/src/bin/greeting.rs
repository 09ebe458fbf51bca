//! Two writes and a read, on a cluster that `make cluster` started: `cargo run --bin greeting`

use kv_client::{Client, ClientError};

#[tokio::main]
async fn main() -> Result<(), ClientError> {
    let nodes = ["127.0.0.1:7001", "127.0.0.1:7002", "127.0.0.1:7003"];
    let client = Client::builder().endpoints(nodes).development().connect().await?;
    client.put("greeting", "hello").await?;
    client.append("greeting", ", world").await?; // exactly once, also if the leader fails
    println!("{:?}", client.get("greeting").await?);
    client.close().await
}
