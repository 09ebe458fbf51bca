//! The threads of the HTTP server.
//!
//! A large HTTP request takes milliseconds to parse and encode. So these threads steal work from each other, unlike the
//! threads of the other ports.

use std::io;

use tokio::runtime::{Builder, Handle, Runtime};

/// The threads of the HTTP server. Dropping this value cancels all their tasks, without waiting for them.
pub struct HttpThreads(Option<Runtime>);

impl HttpThreads {
    /// Starts one thread per CPU.
    ///
    /// # Errors
    /// The operating system's error if it cannot create the threads or their file descriptors.
    pub fn start() -> io::Result<HttpThreads> {
        Ok(HttpThreads(Some(Builder::new_multi_thread().thread_name("http").enable_all().build()?)))
    }

    /// Returns a handle to the runtime of these threads.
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
