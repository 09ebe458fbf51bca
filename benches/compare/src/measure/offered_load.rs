//! Checks that the generators have offered the load that the case states.

use super::generator::{CLIENTS_DEFAULT, Report};
use crate::plan::Case;

/// Poisson arrivals may fall short by this many standard deviations, which chance does in one of a billion points.
const DEVIATIONS_MAX: f64 = 6.0;
/// Each generator may miss this many operations at the two ends of the window.
const ROUNDING_MAX: f64 = 2.0;

/// Fails unless each load had the clients and the rate of the case, and its operations became due at that rate. An operation
/// that was due and could not start is no error here: it counts as failed.
pub(super) fn check(case: &Case, reports: &[Report]) -> Result<(), String> {
    if case.watchers.is_some() {
        return Ok(());
    }
    match case.client_regions().as_slice() {
        [] => check_load(case, reports).map_err(|found| mismatch("the case", &found)),
        regions => regions.iter().zip(reports.chunks(1)).try_for_each(|((region, _), report)| {
            check_load(case, report).map_err(|found| mismatch(&region.name, &found))
        }),
    }
}

fn mismatch(load: &str, found: &str) -> String {
    format!("the load of {load} had {found}; remove the load_flags that change the load, or report this as a bug")
}

fn check_load(case: &Case, reports: &[Report]) -> Result<(), String> {
    let (clients, stated) = (reports.iter().map(|it| it.clients).sum::<u64>(), case.clients.unwrap_or(CLIENTS_DEFAULT));
    if clients != stated {
        return Err(format!("{clients} clients instead of {stated}"));
    }
    let rate: f64 = reports.iter().filter_map(|it| it.rate_target_per_s).sum();
    let stated = case.rate_per_s.unwrap_or(0) as f64;
    if rate != stated {
        return Err(format!("a rate of {rate} instead of {stated} per second"));
    }
    let expected = stated * case.window_ms as f64 / 1000.0;
    let deviation = if case.arrivals.as_deref() == Some("poisson") { expected.sqrt() } else { 0.0 };
    let due: u64 = reports.iter().map(|it| it.started() + it.not_started).sum();
    if (due as f64) < expected - DEVIATIONS_MAX * deviation - ROUNDING_MAX * reports.len() as f64 {
        return Err(format!("{due} operations instead of {expected}"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;
    use crate::plan::Plan;

    fn report(clients: u64, rate_per_s: f64, started: u64, not_started: u64) -> Report {
        let histograms = [("put".to_owned(), vec![(1, started)])].into();
        Report { clients, rate_target_per_s: Some(rate_per_s), histograms, not_started, ..Report::default() }
    }

    fn case(fields: &str) -> Case {
        let plan = format!("subjects = ['raft']\n[defaults]\nclients = 4\nrate_per_s = 20\nwindow_ms = 5000\n{fields}");
        Plan::parse(&plan, &[]).unwrap().cases.remove(0)
    }

    #[test]
    fn generators_share_a_load_but_each_region_has_all_of_it() {
        let (halves, regions) =
            ([(); 2].map(|()| report(2, 10.0, 50, 0)), case("regions = ['us-east-1', 'eu-west-1']"));
        check(&case(""), &halves).unwrap();
        assert!(check(&regions, &halves).unwrap_err().starts_with("the load of us-east-1 had 2 clients instead of 4"));
        check(&regions, &[(); 2].map(|()| report(4, 20.0, 100, 0))).unwrap();
    }

    #[test]
    fn another_rate_or_missing_operations_fail_but_overload_does_not() {
        let (even, poisson) = (case(""), case("arrivals = 'poisson'"));
        assert!(check(&even, &[report(4, 4.0, 20, 0)]).unwrap_err().contains("a rate of 4 instead of 20"));
        assert!(check(&even, &[report(4, 20.0, 90, 0)]).unwrap_err().contains("90 operations instead of 100"));
        check(&even, &[report(4, 20.0, 30, 70)]).unwrap();
        check(&poisson, &[report(4, 20.0, 70, 0)]).unwrap();
        check(&poisson, &[report(4, 20.0, 20, 0)]).unwrap_err();
    }
}
