//! The time at which the client of the current request gives up, for front ends that have one task per request.

use std::time::Duration;

use runtime::time::Instant;

tokio::task_local! {
    /// When the client of the current request gives up, if it has a deadline.
    static DEADLINE: Option<Instant>;
}

/// Makes the deadline known to [`limit`] while `handler` runs.
pub fn scope<F: Future>(deadline: Option<Instant>, handler: F) -> impl Future<Output = F::Output> {
    DEADLINE.scope(deadline, handler)
}

/// Returns `timeout`, or the time left until the client gives up if that is shorter.
pub fn limit(timeout: Duration) -> Duration {
    let deadline = DEADLINE.try_with(|deadline| *deadline).ok().flatten();
    deadline.map_or(timeout, |deadline| deadline.saturating_duration_since(Instant::now()).min(timeout))
}
