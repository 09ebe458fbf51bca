//! The functions that the page calls. An error arrives there as a thrown string, and a panic as a thrown `Error`.

#![allow(unreachable_pub, reason = "wasm-bindgen exports only public functions")]

use std::cell::RefCell;

use simulator::playground::Playground;
use wasm_bindgen::prelude::wasm_bindgen;

thread_local! {
    static ENGINES: RefCell<Playground> = RefCell::default();
}

pub(crate) fn install(engines: Playground) {
    ENGINES.set(engines);
    // WebAssembly cannot catch a panic, and would lose its message. The page does not use this instance again.
    std::panic::set_hook(Box::new(|panic| wasm_bindgen::throw_str(&format!("an engine {panic}"))));
}

/// Calls [`Playground::record`].
#[wasm_bindgen]
pub fn record(script: &str) -> Result<String, String> {
    ENGINES.with_borrow(|engines| engines.record(script)).map_err(|error| error.to_string())
}

/// Calls [`Playground::transcript`].
#[wasm_bindgen]
pub fn transcript(script: &str) -> Result<String, String> {
    ENGINES.with_borrow(|engines| engines.transcript(script)).map_err(|error| error.to_string())
}

/// Calls [`Playground::alternatives`].
#[wasm_bindgen]
pub fn alternatives() -> Vec<String> {
    ENGINES.with_borrow(Playground::alternatives)
}

/// Calls [`Playground::choose`].
#[wasm_bindgen]
pub fn choose(name: &str) {
    ENGINES.with_borrow_mut(|engines| engines.choose(name));
}
