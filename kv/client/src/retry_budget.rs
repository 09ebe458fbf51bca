//! Limits the retries with which a client adds to an overload (Beyer et al., "Site Reliability Engineering", chapter 21).
//!
//! Only a retry after a busy node or a timeout counts. A retry after a lost connection or an election is free, because it
//! replaces work instead of adding to it.

use runtime::time::Instant;

/// The saved retries suffice for one full window of the native client.
const RETRIES_MAX: f64 = 1024.0;
const RETRIES_PER_REQUEST: f64 = 0.2;
/// A client with few requests can always retry them.
const RETRIES_PER_SECOND: f64 = 10.0;

#[derive(Debug, Default)]
pub(crate) struct RetryBudget {
    spent: f64,
    refilled_at: Option<Instant>,
}

impl RetryBudget {
    pub(crate) fn on_request(&mut self) {
        self.spent = (self.spent - RETRIES_PER_REQUEST).max(0.0);
    }

    /// Takes one retry from the budget, or returns false.
    pub(crate) fn try_retry(&mut self, now: Instant) -> bool {
        let elapsed = now - self.refilled_at.replace(now).unwrap_or(now);
        self.spent = (self.spent - elapsed.as_secs_f64() * RETRIES_PER_SECOND).max(0.0);
        let is_left = self.spent + 1.0 <= RETRIES_MAX;
        self.spent += f64::from(is_left);
        is_left
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn an_exhausted_budget_refills_with_requests_and_with_time() {
        let (mut budget, now) = (RetryBudget::default(), Instant::now());
        let retries = |budget: &mut RetryBudget, at| (0..).take_while(|_| budget.try_retry(at)).count();
        assert_eq!(retries(&mut budget, now), 1024);
        (0..101).for_each(|_| budget.on_request());
        assert_eq!(retries(&mut budget, now), 20);
        assert_eq!(retries(&mut budget, now + Duration::from_secs(3)), 30);
    }
}
