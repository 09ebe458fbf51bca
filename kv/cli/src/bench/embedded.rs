//! The load generator within another program, such as a simulator. It handles no signals, records no history, and leaves its keys behind.

use clap::{Args, FromArgMatches};
use futures_util::future::LocalBoxFuture;
use serde_json::Value;

use super::{BenchArgs, Generator};
use crate::CliError;

/// A load that is ready to start. Its futures are boxed, so that this crate compiles them.
pub struct EmbeddedLoad(Generator);

impl EmbeddedLoad {
    /// Reads the flags of `kv-service bench`, connects, and writes the keys that the load reads.
    ///
    /// # Errors
    /// [`CliError::Usage`] if `kv-service bench` would reject the flags, and other errors if the cluster does not serve.
    pub fn prepare(flags: Vec<String>) -> LocalBoxFuture<'static, Result<EmbeddedLoad, CliError>> {
        Box::pin(async {
            let parser = BenchArgs::augment_args(clap::Command::new("bench").no_binary_name(true));
            let matches = parser.mut_args(|flag| flag.env(None::<&'static str>)).try_get_matches_from(flags);
            let usage = |error: clap::Error| CliError::Usage(error.to_string().lines().take(1).collect());
            let mut arguments = matches.and_then(|matches| BenchArgs::from_arg_matches(&matches)).map_err(usage)?;
            arguments.history = None;
            let generator = Generator::connect(arguments).await?;
            generator.prepare().await.map(|()| EmbeddedLoad(generator))
        })
    }

    /// Returns whether several clients share a connection.
    pub fn shares_connections(&self) -> bool {
        self.0.arguments.connections() < self.0.arguments.clients as usize
    }

    /// Runs the load, and calls `on_operation` before each operation. Returns the report of `kv-service bench --json`.
    ///
    /// # Errors
    /// Fails if a file that the flags name cannot be written.
    pub fn run(mut self, on_operation: Box<dyn Fn()>) -> LocalBoxFuture<'static, Result<Value, CliError>> {
        self.0.pool.on_operation = on_operation;
        Box::pin(async {
            let load = self.0.run().await?;
            self.0.report(load, |run| run.json(&run.stats.all())).await
        })
    }
}
