//! Tests of the library within one process. The tests with directories, sockets and processes are in `examples/embedding`.

#![allow(clippy::unwrap_used, clippy::expect_used)]

/// Runs each function as one test for each engine.
macro_rules! with_each_engine {
    ($($test:ident),* $(,)?) => {$(
        mod $test {
            with_each_engine!(@test $test raft RAFT);
            with_each_engine!(@test $test paxos MULTI_PAXOS);
            with_each_engine!(@test $test quepaxa QUEPAXA);
        }
    )*};
    (@test $test:ident $name:ident $engine:ident) => {
        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn $name() {
            let test = tokio::time::timeout(crate::counter::TEST_TIMEOUT, super::$test(quorate::$engine));
            test.await.expect("the test ends in time");
        }
    };
}

/// Runs each function as one test for each engine, in virtual time.
macro_rules! simulated_with_each_engine {
    ($($test:ident),* $(,)?) => {$(
        mod $test {
            simulated_with_each_engine!(@test $test raft RAFT);
            simulated_with_each_engine!(@test $test paxos MULTI_PAXOS);
            simulated_with_each_engine!(@test $test quepaxa QUEPAXA);
        }
    )*};
    (@test $test:ident $name:ident $engine:ident) => {
        #[test]
        fn $name() {
            runtime::simulation::run(1, async {
                let test = runtime::time::timeout(crate::counter::TEST_TIMEOUT, super::$test(quorate::$engine));
                test.await.expect("the test ends in time");
            });
        }
    };
}

mod backpressure;
mod changed_types;
mod conformance;
mod counter;
mod exactly_once;
mod founders;
mod large_replies;
mod leadership;
mod log_time;
mod read_modes;
mod simulation;
mod transports;
mod versions;
