//! Gives hyper the tasks and the timers of [`runtime`], so that HTTP servers and clients also run in virtual time.

#![warn(missing_docs)]

use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use hyper::rt;
use runtime::time;

/// An executor and a timer for hyper.
#[derive(Clone, Copy, Debug)]
pub struct HyperRuntime;

impl<F: Future<Output: Send> + Send + 'static> rt::Executor<F> for HyperRuntime {
    fn execute(&self, task: F) {
        runtime::spawn(task);
    }
}

impl rt::Timer for HyperRuntime {
    fn sleep(&self, duration: Duration) -> Pin<Box<dyn rt::Sleep>> {
        Box::pin(Sleep { inner: time::sleep(duration) })
    }

    fn sleep_until(&self, deadline: Instant) -> Pin<Box<dyn rt::Sleep>> {
        Box::pin(Sleep { inner: time::sleep_until(deadline.into()) })
    }

    fn reset(&self, sleep: &mut Pin<Box<dyn rt::Sleep>>, deadline: Instant) {
        match sleep.as_mut().downcast_mut_pin::<Sleep>() {
            Some(own) => own.project().inner.reset(deadline.into()),
            None => *sleep = self.sleep_until(deadline),
        }
    }

    fn now(&self) -> Instant {
        time::Instant::now().into()
    }
}

pin_project_lite::pin_project! {
    struct Sleep {
        #[pin]
        inner: time::Sleep,
    }
}

impl Future for Sleep {
    type Output = ();

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        self.project().inner.poll(context)
    }
}

impl rt::Sleep for Sleep {}
