//! The functions that the page calls.

#![allow(unsafe_code, reason = "an export needs an unmangled name; no pointer is dereferenced here")]

use std::cell::RefCell;

use simulator::diagram::PageError;
use simulator::playground::Playground;

thread_local! {
    static ENGINES: RefCell<Playground> = RefCell::default();
    /// The script before a call, and the response, the error or the panic after the call, as UTF-8.
    static BUFFER: RefCell<Vec<u8>> = RefCell::default();
}

pub(crate) fn install(engines: Playground) {
    ENGINES.set(engines);
    // WebAssembly cannot catch a panic. The page reads its message, and starts a new instance.
    std::panic::set_hook(Box::new(|panic| BUFFER.set(format!("an engine {panic}").into_bytes())));
}

fn respond(call: fn(&Playground, &str) -> Result<String, PageError>) -> bool {
    let script = BUFFER.take();
    let response = ENGINES.with_borrow(|engines| call(engines, &String::from_utf8_lossy(&script)));
    let is_ok = response.is_ok();
    BUFFER.set(response.unwrap_or_else(|error| error.to_string()).into_bytes());
    is_ok
}

#[unsafe(no_mangle)]
extern "C" fn resize_buffer(bytes: usize) {
    BUFFER.set(vec![0; bytes]);
}

#[unsafe(no_mangle)]
extern "C" fn buffer_address() -> *mut u8 {
    BUFFER.with_borrow_mut(|buffer| buffer.as_mut_ptr())
}

#[unsafe(no_mangle)]
extern "C" fn buffer_bytes() -> usize {
    BUFFER.with_borrow(Vec::len)
}

/// Calls [`Playground::record`], and returns whether it has succeeded.
#[unsafe(no_mangle)]
extern "C" fn record() -> bool {
    respond(Playground::record)
}

/// Calls [`Playground::transcript`], and returns whether it has succeeded.
#[unsafe(no_mangle)]
extern "C" fn transcript() -> bool {
    respond(Playground::transcript)
}
