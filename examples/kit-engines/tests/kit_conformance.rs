//! The conformance suite for each protocol. Separate modules let the protocols run in parallel.

mod plain {
    testkit::engine_conformance!(engine_kit::KitEngine<kit_engines::MultiPaxos>, testkit::engine::Capabilities::ALL);
}

mod mencius {
    testkit::engine_conformance!(engine_kit::KitEngine<kit_engines::Mencius>, testkit::engine::Capabilities::ALL);
}

mod fast {
    testkit::engine_conformance!(engine_kit::KitEngine<kit_engines::FastPaxos>, testkit::engine::Capabilities::ALL);
}

mod pigpaxos {
    testkit::engine_conformance!(engine_kit::KitEngine<kit_engines::PigPaxos>, testkit::engine::Capabilities::ALL);
}
