#![allow(clippy::unwrap_used)]

use futures_util::future::join_all;
use tokio::sync::{mpsc, watch};

use super::*;
use crate::time::{sleep, timeout};
use crate::worker;

const SECOND: Duration = Duration::from_secs(1);

#[test]
fn a_seed_repeats_although_a_watch_wakes_in_random_order() {
    let trace = |seed| {
        run(seed, async {
            let sender = watch::Sender::new(());
            let wait =
                async |mut receiver: watch::Receiver<()>| receiver.changed().await.map(|()| crate::random()).unwrap();
            let tasks = Vec::from_iter((0..20).map(|_| spawn_local(wait(sender.subscribe()))));
            sleep(SECOND).await;
            sender.send_replace(());
            (Vec::from_iter(join_all(tasks).await.into_iter().flatten()), trace_hash())
        })
    };
    assert_eq!(trace(1), trace(1));
    assert_ne!(trace(1), trace(2));
}

#[test]
fn a_paused_process_continues_and_a_killed_process_does_not() {
    run(1, async {
        let (paused, killed) = (Process::start(), Process::start());
        let (mut continued, cancelled) = (paused.spawn(sleep(SECOND)), killed.spawn(sleep(SECOND)));
        paused.set_paused(true);
        killed.kill();
        assert!(timeout(5 * SECOND, &mut continued).await.is_err());
        paused.set_paused(false);
        assert!(continued.await.is_ok() && cancelled.await.is_err());
        assert_eq!(elapsed().as_secs(), 5);
    });
}

#[test]
fn a_worker_publishes_after_the_time_that_it_spends_and_delays_no_other_thread() {
    run(1, async {
        let (sender, mut results) = mpsc::unbounded_channel();
        for seconds in [3, 2] {
            let sender = sender.clone();
            let work = async move || {
                spend(seconds * SECOND);
                worker::returned().await;
                sender.send(seconds).unwrap();
            };
            worker::spawn("disk", work).unwrap();
        }
        for seconds in [2, 3] {
            assert_eq!((results.recv().await, elapsed()), (Some(seconds), seconds * SECOND));
        }
    });
}

#[tokio::test]
async fn a_simulation_within_a_task_of_tokio_does_not_run_out_of_budget() {
    run(1, async {
        let (sender, mut numbers) = mpsc::channel(1);
        for number in 0..1000 {
            sender.send(number).await.unwrap();
            assert_eq!(numbers.recv().await, Some(number));
        }
    });
}

#[test]
#[should_panic(expected = "all tasks wait forever")]
fn a_deadlock_is_reported() {
    run(1, std::future::pending::<()>());
}
