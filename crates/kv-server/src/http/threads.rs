//! The threads of the HTTP server.
//!
//! The engine and the connections to peers and Rust clients share the node's main thread, so that a request changes
//! threads only for the disk. HTTP requests are parsed and encoded elsewhere, because a large request takes
//! milliseconds.

use std::io;

use tokio::runtime::{Builder, Handle, Runtime};

/// The threads of the HTTP server. Dropping this value cancels all their tasks, without waiting for them.
pub struct HttpThreads(Option<Runtime>);

impl HttpThreads {
    /// Starts one thread per CPU.
    ///
    /// # Errors
    /// If the operating system has no threads or files left.
    pub fn start() -> io::Result<HttpThreads> {
        Ok(HttpThreads(Some(Builder::new_multi_thread().thread_name("http").enable_all().build()?)))
    }

    /// Returns the runtime of the threads.
    pub fn handle(&self) -> &Handle {
        let Some(runtime) = &self.0 else { unreachable!("it is taken by drop alone") };
        runtime.handle()
    }
}

impl Drop for HttpThreads {
    fn drop(&mut self) {
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}
