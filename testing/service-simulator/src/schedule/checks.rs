//! The properties that the clients' history must have. Each message begins with the name of its property.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use linearizability::{Action, CheckResult, Limits, Model, Outcome};

use super::clients::Api;
use super::history::{History, Operation};
use super::plan::{CAPACITY_PER_S, Fault, Plan};
use super::{MEASURED, RECOVERY, SECOND};

/// No client waits longer than this for an operation.
const TIMEOUT: Duration = Duration::from_millis(10_100);
/// An overloaded cluster has found its window after this time.
const SETTLING: Duration = Duration::from_secs(10);
/// The share of the capacity, or of the load after a fault, that must succeed.
const OVERLOAD_GOODPUT_MIN: f64 = 0.8;
const RECOVERED_GOODPUT_MIN: f64 = 0.9;

type Checked = Result<(), String>;

pub(super) struct Checks<'a> {
    pub(super) plan: Plan,
    pub(super) fault: Range<Duration>,
    /// When the load had ended.
    pub(super) stopped_at: Duration,
    pub(super) history: &'a History,
}

impl Checks<'_> {
    pub(super) fn all(&self) -> Checked {
        let operations = self.history.operations.borrow();
        linearizable(&operations)?;
        self.watches_are_complete(&operations)?;
        self.no_write_is_late(&operations)?;
        self.service_returns(&operations)?;
        self.requests_are_timely(&operations)?;
        self.watches_are_timely()?;
        if let Fault::Overload(_) = self.plan.fault { self.goodput_holds(&operations) } else { Ok(()) }
    }

    /// Returns when each put was first delivered to any watch.
    fn first_deliveries(&self) -> BTreeMap<usize, Duration> {
        let mut first = BTreeMap::new();
        for delivery in self.history.watches.borrow().iter().flat_map(|(_, seen)| seen) {
            first.entry(delivery.put).and_modify(|at| *at = delivery.at.min(*at)).or_insert(delivery.at);
        }
        first
    }

    /// Each watch delivers consecutive revisions: each acknowledged put once, and no put that was rejected.
    fn watches_are_complete(&self, operations: &[Operation]) -> Checked {
        for (api, seen) in self.history.watches.borrow().iter() {
            if let Some(pair) = seen.windows(2).find(|pair| pair[1].revision != pair[0].revision + 1) {
                return Err(format!("watches: a watch ({api:?}) has a gap or a duplicate: {pair:?}"));
            }
            let puts = BTreeSet::from_iter(seen.iter().map(|delivery| delivery.put));
            if puts.len() < seen.len() {
                return Err("exactly-once: a put was applied twice".to_owned());
            }
            for (number, put) in
                operations.iter().enumerate().filter(|(_, it)| it.is_put && it.outcome != Outcome::Unknown)
            {
                if puts.contains(&number) != (put.outcome == Outcome::Ok) {
                    return Err(format!("watches: a watch ({api:?}) contradicts the {put}"));
                }
            }
        }
        Ok(())
    }

    /// While a majority works at full speed, a put takes effect soon after its client has given up, or never.
    fn no_write_is_late(&self, operations: &[Operation]) -> Checked {
        let Some(delay_max) = self.failover_max() else { return Ok(()) };
        // A paused node reads a request only afterwards, and cannot know its age.
        let not_before = if self.plan.fault == Fault::Pause { self.fault.end } else { Duration::ZERO };
        let is_late = |(put, at): &(usize, Duration)| *at > operations[*put].returned.max(not_before) + delay_max;
        let Some((put, at)) = self.first_deliveries().into_iter().find(is_late) else { return Ok(()) };
        Err(format!("deadline: at {at:.3?} the cluster applies the {}", operations[put]))
    }

    /// Soon after the fault, puts and gets succeed at the rate at which they arrive. Retries may still compete with them.
    fn service_returns(&self, operations: &[Operation]) -> Checked {
        let window = self.fault.end + RECOVERY..self.stopped_at;
        for (kind, is_put) in [("puts", true), ("gets", false)] {
            let of_kind = || operations.iter().filter(|operation| operation.is_put == is_put);
            let offered = of_kind().filter(|it| it.attempt == 0 && window.contains(&it.call)).count();
            let is_served = |it: &&Operation| {
                it.outcome == Outcome::Ok && (window.start..window.start + 2 * MEASURED).contains(&it.returned)
            };
            let served = of_kind().filter(|it| it.call < window.end).filter(is_served).count();
            if (served as f64) < (RECOVERED_GOODPUT_MIN * offered as f64).floor() {
                return Err(format!(
                    "recovery: after {:.3?}, {offered} {kind} arrive and {served} succeed",
                    window.start
                ));
            }
        }
        Ok(())
    }

    /// Returns how long the fault may delay the native client, if it leaves a majority at full speed.
    fn failover_max(&self) -> Option<Duration> {
        let detection = match self.plan.fault {
            Fault::NoQuorum | Fault::Slowdown(_) | Fault::Overload(_) => return None,
            // The node responds to probes, so only its missing progress shows the fault.
            Fault::HungDisk => 5 * SECOND,
            // The longest election timeout, and a new connection.
            _ => 3 * SECOND / 2,
        };
        Some(detection + self.history.longest_election.get())
    }

    fn requests_are_timely(&self, operations: &[Operation]) -> Checked {
        for operation in operations {
            let failover_max = self.failover_max().filter(|_| operation.api == Api::Native);
            let limit = failover_max.unwrap_or(TIMEOUT);
            if operation.returned - operation.call > limit
                || (failover_max.is_some() && operation.outcome != Outcome::Ok)
            {
                return Err(format!("latency: the limit is {limit:.3?}, and the {operation}"));
            }
        }
        Ok(())
    }

    fn watches_are_timely(&self) -> Checked {
        let (first, operations) = (self.first_deliveries(), self.history.operations.borrow());
        for (api, seen) in self.history.watches.borrow().iter() {
            for delivery in seen {
                let put = &operations[delivery.put];
                let applied = if put.outcome == Outcome::Ok { put.returned } else { first[&delivery.put] };
                let limit = match (self.failover_max(), api) {
                    (Some(failover_max), Api::Native) => applied + failover_max,
                    (Some(failover_max), _) => applied + failover_max + RECOVERY,
                    (None, _) => applied.max(self.fault.end) + RECOVERY,
                };
                if delivery.at > limit {
                    return Err(format!(
                        "watch-delay: only at {:.3?} does a watch ({api:?}) deliver the {put}",
                        delivery.at
                    ));
                }
            }
        }
        Ok(())
    }

    fn goodput_holds(&self, operations: &[Operation]) -> Checked {
        let window = self.fault.start + SETTLING..self.fault.end;
        let served =
            Vec::from_iter(operations.iter().filter(|it| it.outcome == Outcome::Ok && window.contains(&it.returned)));
        let share = served.iter().filter(|it| it.is_put).count() as f64
            / (window.end - window.start).as_secs_f64()
            / CAPACITY_PER_S as f64;
        if share < OVERLOAD_GOODPUT_MIN {
            return Err(format!("goodput: the cluster serves {share:.2} of its capacity"));
        }
        let clients = BTreeSet::from_iter(served.iter().map(|it| (it.client, it.is_put)));
        let starved = operations.iter().find(|it| !clients.contains(&(it.client, it.is_put)));
        starved.map_or(Ok(()), |it| Err(format!("fairness: under overload, nothing succeeds like the {it}")))
    }
}

fn linearizable(operations: &[Operation]) -> Checked {
    let convert = |(number, it): (usize, &Operation)| linearizability::Operation {
        client: number as u64,
        action: match it.is_put {
            true => Action::Put { key: it.key.clone(), value: number.to_string() },
            false => Action::Get { key: it.key.clone(), value: it.found.map(|put| put.to_string()) },
        },
        call: it.call.as_nanos() as u64,
        returned: (it.outcome != Outcome::Unknown).then_some(it.returned.as_nanos() as u64),
        outcome: it.outcome,
    };
    match linearizability::check(
        &Vec::from_iter(operations.iter().enumerate().map(convert)),
        Model::Kv,
        &Limits::default(),
    ) {
        CheckResult::Linearizable => Ok(()),
        other => Err(format!("linearizability: {other:?}")),
    }
}
