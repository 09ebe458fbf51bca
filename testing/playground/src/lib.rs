//! Connects a [`Playground`] to the page's `engines.js`. The README of this crate explains the page.

use std::process::ExitCode;

use simulator::playground::Playground;

/// Offers the engines to the page. The `main` of a playground's program calls this function.
#[cfg(target_family = "wasm")]
pub fn serve(engines: fn() -> Playground) -> ExitCode {
    exports::install(engines());
    ExitCode::SUCCESS
}

/// Reports that the program runs only in a browser.
#[cfg(not(target_family = "wasm"))]
#[inline]
pub fn serve(_engines: fn() -> Playground) -> ExitCode {
    eprintln!("error: this program runs only in a browser; build its page with `make playground`");
    ExitCode::FAILURE
}

#[cfg(target_family = "wasm")]
mod exports;
