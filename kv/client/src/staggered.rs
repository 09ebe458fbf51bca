//! Races attempts to connect, so that a dead address delays a connection only briefly (Happy Eyeballs, RFC 8305).

use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::select_all;
use futures_util::stream::FuturesUnordered;
use runtime::time::sleep;

/// The time between attempts at the addresses of one name: the recommended minimum of RFC 8305 §5.
pub(crate) const ADDRESS_DELAY: Duration = Duration::from_millis(100);

/// Starts each attempt when the previous attempt has failed, or has run for `delay`. Returns the first success, or else
/// all failures in the order of their arrival. Each outcome comes with the position of its attempt.
pub(crate) async fn first_success<T, E>(
    attempts: Vec<impl Future<Output = Result<T, E>>>,
    delay: Duration,
) -> Result<(usize, T), Vec<(usize, E)>> {
    let (mut waiting, mut running) = (attempts.into_iter().enumerate(), FuturesUnordered::new());
    let mut failures = Vec::new();
    loop {
        if let Some((position, attempt)) = waiting.next() {
            running.push(async move { (position, attempt.await) });
        }
        tokio::select! {
            biased;
            finished = running.next() => match finished {
                Some((position, Ok(success))) => return Ok((position, success)),
                Some((position, Err(error))) => failures.push((position, error)),
                None => return Err(failures),
            },
            () = sleep(delay), if waiting.len() > 0 => {}
        }
    }
}

/// Starts a copy of the attempt after each of these delays, and returns the first outcome. A load balancer may lead an
/// attempt to a node that hangs, and the next attempt to another node.
pub(crate) async fn hedge<F: Future>(delays_ms: &[u64], attempt: impl Fn() -> F) -> F::Output {
    let mut copies = Vec::new();
    for &delay_ms in delays_ms {
        let copy = attempt();
        copies.push(Box::pin(async move {
            sleep(Duration::from_millis(delay_ms)).await;
            copy.await
        }));
    }
    select_all(copies).await.0
}
