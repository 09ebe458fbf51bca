//! The clocks and the timers.

mod instant;
#[cfg(feature = "net")]
mod precise;
mod sleep;
mod wall_clock;

use std::pin::{Pin, pin};
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::task::coop::unconstrained;

pub use self::instant::{Instant, since_boot};
#[cfg(feature = "net")]
pub use self::precise::PreciseTimer;
pub use self::sleep::{Sleep, sleep, sleep_until};
pub use self::wall_clock::{since_epoch, wall_clock_error_max};

/// The error of a [`timeout`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the deadline has passed")]
pub struct Elapsed;

impl From<Elapsed> for std::io::Error {
    fn from(_: Elapsed) -> std::io::Error {
        std::io::ErrorKind::TimedOut.into()
    }
}

pin_project_lite::pin_project! {
    /// The future of [`timeout`] and [`timeout_at`].
    #[must_use]
    pub struct Timeout<F> {
        #[pin]
        future: F,
        #[pin]
        sleep: Sleep,
    }
}

/// Runs `future` for at most `duration`. A future that is ready wins against the deadline.
pub fn timeout<F: IntoFuture>(duration: Duration, future: F) -> Timeout<F::IntoFuture> {
    Timeout { future: future.into_future(), sleep: sleep(duration) }
}

/// Runs `future` until `deadline`. A future that is ready wins against the deadline.
pub fn timeout_at<F: IntoFuture>(deadline: Instant, future: F) -> Timeout<F::IntoFuture> {
    Timeout { future: future.into_future(), sleep: sleep_until(deadline) }
}

impl<F: Future> Future for Timeout<F> {
    type Output = Result<F::Output, Elapsed>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let (this, had_budget) = (self.project(), tokio::task::coop::has_budget_remaining());
        match this.future.poll(context) {
            Poll::Ready(output) => Poll::Ready(Ok(output)),
            // A future that always uses up the task's budget would otherwise never time out.
            Poll::Pending if had_budget => pin!(unconstrained(this.sleep)).poll(context).map(|()| Err(Elapsed)),
            Poll::Pending => this.sleep.poll(context).map(|()| Err(Elapsed)),
        }
    }
}

/// A periodic timer. It does not make up for missed ticks.
#[derive(Debug)]
pub struct Interval {
    next: Pin<Box<Sleep>>,
    period: Duration,
}

/// Returns a timer that ticks now, and then once in each `period`.
pub fn interval(period: Duration) -> Interval {
    interval_at(Instant::now(), period)
}

/// Returns a timer that ticks at `first`, and then once in each `period`.
pub fn interval_at(first: Instant, period: Duration) -> Interval {
    Interval { next: Box::pin(sleep_until(first)), period }
}

impl Interval {
    /// Waits for the next tick, and returns when it was due. This method is cancel-safe.
    pub async fn tick(&mut self) -> Instant {
        self.next.as_mut().await;
        let due = self.next.deadline();
        let from = if due.elapsed() < self.period / 2 { due } else { Instant::now() };
        self.next.as_mut().reset(from + self.period);
        due
    }
}
