mod failover;
mod node;
mod outcomes;
mod watches;
