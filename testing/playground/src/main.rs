//! The playground with the built-in engines.

fn main() -> std::process::ExitCode {
    playground::serve(simulator::playground::Playground::built_in)
}
