//! Client library for the key-value service.
//!
//! * [`Client`] is for programs. It uses the native protocol, runs many requests at a time, and applies each write exactly
//!   once.
//! * [`HttpClient`] is for tools and scripts. It sends one request at a time over HTTP.
//!
//! ```no_run
//! use kv_client::{Client, ClientError};
//!
//! # async fn example() -> Result<(), ClientError> {
//! let client = Client::builder().endpoints(["127.0.0.1:7001", "127.0.0.1:7002"]).development().connect().await?;
//! let written = client.put("greeting", "hello").await?;
//! client.append("greeting", ", world").await?;
//! let item = client.get("greeting").await?.expect("the key exists");
//! assert_eq!(item.version, written.version + 1);
//! client.close().await?;
//! # Ok(())
//! # }
//! ```
//!
//! # Exactly-once writes
//!
//! Every write has a number in the client's session, and the cluster applies each number once. The client therefore
//! retries a write whose reply was lost, even at another leader. If no reply arrives before the timeout, the result is
//! [`ClientError::Unknown`]; after every other error the write was not applied:
//!
//! ```no_run
//! # use kv_client::{Client, ClientError};
//! # async fn example(client: Client) -> Result<(), ClientError> {
//! match client.put_if_version("seat/12a", "ada", 0).await {
//!     Ok(written) => println!("reserved at revision {}", written.revision),
//!     Err(ClientError::VersionMismatch { .. }) => println!("already taken"),
//!     Err(ClientError::Unknown { reason }) => println!("read the key to find out: {reason}"),
//!     Err(error) => println!("not reserved: {error}"),
//! }
//! # Ok(())
//! # }
//! ```
//!
//! # Concurrent requests and scans
//!
//! ```no_run
//! # use kv_client::{Client, ClientError, KeyRange};
//! # async fn example(client: Client) -> Result<(), ClientError> {
//! let client = &client;
//! let puts = (0..1000).map(|number| async move { client.put(format!("load/{number}"), "x").await });
//! for written in futures_util::future::join_all(puts).await {
//!     written?;
//! }
//! let mut scan = client.scan(KeyRange::prefix("load/"));
//! while let Some(item) = scan.next().await {
//!     println!("{:?}", item?.key.0);
//! }
//! # Ok(())
//! # }
//! ```
//!
//! # Watches
//!
//! A watch delivers every change once and in order. It resumes at another node if its node fails or is partitioned. To
//! resume it after a restart of your program, store [`Watch::position`] and pass it to [`Client::resume_watch`].
//!
//! ```no_run
//! # use kv_client::{Client, ClientError};
//! # async fn example(client: Client) -> Result<(), ClientError> {
//! let mut watch = client.watch("config/", None).await?;
//! while let Some(change) = watch.next().await {
//!     let change = change?;
//!     match change.item {
//!         Some(item) => println!("{}: {:?} = {:?}", change.revision, change.key.0, item.value.0),
//!         None => println!("{}: {:?} deleted", change.revision, change.key.0),
//!     }
//! }
//! # Ok(())
//! # }
//! ```

#![warn(missing_docs)]

mod backoff;
mod client;
mod error;
pub mod http;
mod resolver;
mod retry_budget;
mod session_lifetime;
mod silence;
mod staggered;
mod tls;

pub use client::{Client, ClientBuilder, ClientError, Scan, Watch};
pub use consensus_api::Data;
pub use error::HttpError;
pub use http::{HttpClient, HttpSession, ReadOptions, Removal, ScanRequest, SnapshotDownload, Value, WriteOptions};
/// The types that both clients share.
pub use kv_api::{
    Change, Compare, Credentials, Deleted, DeletedPage, Expect, Grant, Item, KeyRange, Operation, OperationResult,
    Relation, ScanItem, ScanPage, Scope, Secret, SessionId, SessionInfo, SessionPage, ShownName, Target, Txn, TxnReply,
    UserRole, WatchPosition, WatchPositionError, Written, protocol, wire,
};
pub use tls::{ClientTls, TlsError, TlsFiles};
