//! A userland UDP relay that injects network faults below QUIC, without privileges or a kernel module.
//!
//! Node 1 dials a port of the relay instead of node 2. Its packets cross the *link* `1:2`. The responses of node 2
//! cross the link `2:1` and come from the port that node 1 has dialed, as QUIC requires. Such a port with its target is
//! a *route*. If node 2 dials node 1, it uses another route over the same two links, so the faults of a link affect all
//! packets in that direction.
//!
//! ```text
//!   node 1 ──▶ port of route 1:2 ──▶ link 1:2 ──▶ a socket for this client ──▶ node 2
//!          ◀──                   ◀── link 2:1 ◀──                          ◀──
//!
//!   node 2 ──▶ port of route 2:1 ──▶ link 2:1 ──▶ a socket for this client ──▶ node 1
//!          ◀──                   ◀── link 1:2 ◀──                          ◀──
//! ```
//!
//! ```text
//!   cli ──▶ control ──▶ links ──▶ forwarder ──▶ link          decides what happens to a packet: pure, seeded
//!                         ▲          ├────────▶ delay_queue   packets in transit, by due time: pure
//!                         │          └────────▶ timer         wakes when the next packet is due
//!   relay ──▶ route ──────┘
//! ```
//!
//! All resources are bounded: links, clients, packets and bytes in transit, control requests and connections. Excess
//! packets are dropped and counted.
//!
//! ```no_run
//! use kv_relay::{Change, LinkName, LinkPattern, Relay, RelayConfig, RouteConfig, Share};
//!
//! # async fn example() -> Result<(), kv_relay::RelayError> {
//! let local = |port: u16| std::net::SocketAddr::from(([127, 0, 0, 1], port));
//! let route = RouteConfig { link: LinkName::new(1, 2), listen: local(7112), target: local(7002) };
//! let relay = Relay::start(RelayConfig { seed: 1, control: local(0), routes: vec![route] }).await?;
//! relay.links().change(&[LinkPattern::ALL], &Change::loss(Share::from_permille(50)))?;
//! # Ok(())
//! # }
//! ```

pub mod cli;
pub mod control;
mod delay_queue;
pub mod duration;
mod error;
mod faults;
mod forwarder;
pub mod link;
mod links;
mod names;
mod relay;
mod report;
mod route;

pub use error::RelayError;
pub use faults::{Change, Faults, Share};
pub use link::Counters;
pub use links::Links;
pub use names::{LinkName, LinkPattern, MalformedLink};
pub use relay::{Relay, RelayConfig, RouteConfig};
pub use report::LinkReport;
