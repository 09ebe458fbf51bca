//! A future that completes at a deadline.

use std::pin::Pin;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use super::Instant;
use crate::environment::{self, TimerId};

/// A longer sleep is shortened to this time, which every clock can represent.
const SLEEP_MAX: Duration = Duration::from_secs(30 * 365 * 24 * 3600);

pin_project_lite::pin_project! {
    /// The future of [`sleep`] and [`sleep_until`]. It completes up to a millisecond after its deadline.
    #[derive(Debug)]
    #[must_use]
    pub struct Sleep {
        #[pin]
        kind: Kind,
    }
}

pin_project_lite::pin_project! {
    #[project = PinnedKind]
    #[derive(Debug)]
    enum Kind {
        Tokio { #[pin] sleep: tokio::time::Sleep },
        Virtual { timer: VirtualTimer },
    }
}

/// Waits for `duration`.
pub fn sleep(duration: Duration) -> Sleep {
    sleep_until(Instant::now() + duration.min(SLEEP_MAX))
}

/// Waits until `deadline`.
pub fn sleep_until(deadline: Instant) -> Sleep {
    match environment::current() {
        Some(environment) => Sleep::in_virtual_time(deadline, environment.round_deadline(deadline.0).into()),
        None => Sleep { kind: Kind::Tokio { sleep: tokio::time::sleep_until(deadline.0.into()) } },
    }
}

impl Sleep {
    pub(crate) fn in_virtual_time(deadline: Instant, due: Instant) -> Sleep {
        Sleep { kind: Kind::Virtual { timer: VirtualTimer { deadline, due, registered: None } } }
    }

    /// Returns the deadline.
    pub fn deadline(&self) -> Instant {
        match &self.kind {
            Kind::Tokio { sleep } => sleep.deadline().into_std().into(),
            Kind::Virtual { timer } => timer.deadline,
        }
    }

    /// Returns whether the timer has fired.
    pub fn is_elapsed(&self) -> bool {
        match &self.kind {
            Kind::Tokio { sleep } => sleep.is_elapsed(),
            Kind::Virtual { timer } => timer.due <= Instant::now(),
        }
    }

    /// Sets another deadline. Poll the future again afterwards.
    pub fn reset(mut self: Pin<&mut Self>, deadline: Instant) {
        match self.as_mut().project().kind.project() {
            PinnedKind::Tokio { sleep } => sleep.reset(deadline.0.into()),
            PinnedKind::Virtual { .. } => self.set(sleep_until(deadline)),
        }
    }
}

impl Future for Sleep {
    type Output = ();

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        match self.project().kind.project() {
            PinnedKind::Tokio { sleep } => sleep.poll(context),
            PinnedKind::Virtual { timer } => timer.poll(context.waker()),
        }
    }
}

#[derive(Debug)]
struct VirtualTimer {
    deadline: Instant,
    due: Instant,
    registered: Option<(TimerId, Waker)>,
}

impl VirtualTimer {
    fn poll(&mut self, waker: &Waker) -> Poll<()> {
        let Some(environment) = environment::current().filter(|it| it.now() < self.due.0) else {
            return Poll::Ready(());
        };
        if !self.registered.as_ref().is_some_and(|(_, known)| known.will_wake(waker)) {
            self.cancel();
            self.registered = Some((environment.set_timer(self.due.0, waker.clone()), waker.clone()));
        }
        Poll::Pending
    }

    fn cancel(&mut self) {
        if let Some(((timer, _), environment)) = self.registered.take().zip(environment::current()) {
            environment.cancel_timer(timer);
        }
    }
}

impl Drop for VirtualTimer {
    fn drop(&mut self) {
        self.cancel();
    }
}
