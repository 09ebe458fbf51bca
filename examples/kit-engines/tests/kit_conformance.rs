//! The conformance suite for each protocol.

testkit::engine_conformance!(registered by kit_engines::register, testkit::engine::Capabilities::ALL);
