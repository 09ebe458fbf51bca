//! The playground with the built-in engines and the protocols of the kit.

use simulator::playground::Playground;

fn main() -> std::process::ExitCode {
    playground::serve(|| {
        let engines = Playground::built_in();
        // Other targets would compile these engines in vain.
        #[cfg(target_family = "wasm")]
        let engines = engines
            .alternative::<engine_kit::Kit<kit_engines::MultiPaxos>>()
            .alternative::<engine_kit::Kit<kit_engines::Mencius>>()
            .alternative::<engine_kit::Kit<kit_engines::FastPaxos>>()
            .alternative::<engine_kit::Kit<kit_engines::PigPaxos>>();
        engines
    })
}
