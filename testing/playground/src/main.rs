//! The playground with the built-in engines and the protocols of the kit.

use simulator::playground::Playground;

fn main() -> std::process::ExitCode {
    playground::serve(|| {
        let engines = Playground::built_in();
        // Other targets would compile these engines in vain.
        #[cfg(target_family = "wasm")]
        let engines = kit_engines::register(engines);
        engines
    })
}
