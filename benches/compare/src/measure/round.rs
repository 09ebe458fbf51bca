//! One round of a plan: every subject in every case, each on a new cluster unless consecutive cases share one, or an
//! earlier round has [aged](super::aging) it.

use std::fs;
use std::path::Path;
use std::time::Duration;

use compare::BoxError;
use futures_util::future::join_all;
use tokio::time::sleep;

use super::aging::{self, PausedClusters};
use super::apiserver::Apiserver;
use super::cluster::{Cluster, Setup};
use super::{Violation, features, kubernetes, load, open_tail, ranges, storage};
use crate::figure::Figure;
use crate::hosts::Hosts;
use crate::plan::{Case, Plan, Subject};
use crate::programs::Programs;
use crate::results::{FailedPoint, Point};

/// The time limit for starting a cluster.
const START_TIMEOUT: Duration = Duration::from_secs(30);
/// The time that a point may take beyond its window: for a backlog, the last responses and the check of its history.
const OVERTIME_MAX: Duration = Duration::from_secs(180);
/// The time allowed for writing each key before the load.
const PRELOAD_PER_KEY_MS: u64 = 10;
/// The time allowed for each put that ages a store.
const AGING_PER_PUT_MS: u64 = 1;
/// The maximum number of figures that are printed for a point. The report has all figures.
const PRINTED_FIGURES_MAX: usize = 3;

pub(crate) struct Round<'a> {
    /// The name of the plan.
    pub name: String,
    pub plan: &'a Plan,
    /// The plan's subjects, with the control.
    pub subjects: &'a [Subject],
    /// The round's number, starting at 1. It seeds the relay and the load, and sets the order of the subjects.
    pub number: usize,
    /// Whether no round follows that could use an aged cluster again.
    pub is_last: bool,
    pub hosts: &'a Hosts,
    pub programs: &'a Programs,
    pub out: &'a Path,
    /// Whether the round goes on after a point has failed.
    pub keeps_going: bool,
}

impl<'a> Round<'a> {
    /// Returns the points that were measured, and adds the others to `failures`. Fails at the first failed point,
    /// unless the round keeps going.
    pub(crate) async fn measure(
        &self,
        paused: &mut PausedClusters<'a>,
        failures: &mut Vec<FailedPoint>,
    ) -> Result<Vec<Point>, BoxError> {
        let (subjects, mut points) = (in_order(Vec::from_iter(self.subjects), self.number), Vec::new());
        for cases in self.plan.cases.chunk_by(Case::shares_cluster_with).filter(|cases| cases[0].derived.is_none()) {
            // Every case measures the baseline, so the list is not empty.
            let subjects: Vec<&Subject> = subjects.iter().copied().filter(|it| cases[0].measures(&it.name)).collect();
            for together in subjects.chunks(if self.plan.concurrent { subjects.len() } else { 1 }) {
                let failed_before = failures.len();
                self.measure_together(together, cases, paused, &mut points, failures).await?;
                if failures.len() > failed_before && !self.keeps_going {
                    return Err("a point failed; fix the cause and repeat the command, or add --keep-going".into());
                }
            }
        }
        Ok(points)
    }

    /// All clusters are ready before the first case begins, and no cluster stops before all have ended the last case.
    async fn measure_together(
        &self,
        subjects: &[&'a Subject],
        cases: &'a [Case],
        paused: &mut PausedClusters<'a>,
        points: &mut Vec<Point>,
        failures: &mut Vec<FailedPoint>,
    ) -> Result<(), BoxError> {
        let case = &cases[0];
        let mut clusters = Vec::from_iter(subjects.iter().map(|subject| self.cluster_of(subject, case, paused)));
        let started =
            clusters.iter_mut().map(|it| within(START_TIMEOUT, "the cluster is not ready", it.start_or_resume()));
        let started = join_all(started).await;
        let load_ms: u64 = cases.iter().map(|case| case.warmup_ms + case.window_ms).sum();
        let keys = case.keys + cases.iter().filter(|it| it.feature.is_some()).map(Case::input_size).sum::<u64>();
        let preparation_ms = case.idle_ms + keys * PRELOAD_PER_KEY_MS + case.aged_puts * AGING_PER_PUT_MS;
        let limit = OVERTIME_MAX + Duration::from_millis(load_ms + preparation_ms);
        let outcomes = clusters.iter_mut().zip(started).map(async |(cluster, started)| {
            started?;
            within(limit, "there is no result", self.measure_cases(cluster, cases)).await
        });
        let outcomes = join_all(outcomes).await;
        for (cluster, outcome) in clusters.into_iter().zip(outcomes) {
            let is_kept = outcome.is_ok() && case.keeps_cluster() && !self.is_last;
            match outcome {
                Ok(measured) => points.extend(measured),
                // A lost host says nothing about the subject.
                Err(error) if cluster.setup.hosts.find_lost().await.is_some() => return Err(error),
                Err(error) => failures.push(self.on_failure(&cluster, &error).await),
            }
            match is_kept {
                true => paused.add(cluster, case).await?,
                false => cluster.remove().await?,
            }
        }
        Ok(())
    }

    /// Returns the paused cluster of an earlier round, or else a new cluster.
    fn cluster_of(&self, subject: &'a Subject, case: &'a Case, paused: &mut PausedClusters<'a>) -> Cluster<'a> {
        let (hosts, seed) = (self.hosts.with_mtu(case.mtu_bytes), self.number as u64);
        let setup = Setup { hosts, programs: self.programs, subject, case, seed, out: self.out };
        let mut cluster = paused.take(subject, case).unwrap_or_else(|| Cluster::new(setup));
        cluster.setup = setup;
        cluster
    }

    /// Prepares a cluster for the cases that share it, and measures them in order.
    async fn measure_cases(&self, cluster: &mut Cluster<'a>, cases: &'a [Case]) -> Result<Vec<Point>, BoxError> {
        let apiserver = if cases[0].kubernetes.is_some() { Some(kubernetes::start(cluster).await?) } else { None };
        if cases[0].ranges.is_some() || cases[0].storage.is_some() {
            ranges::write_keys(cluster).await?;
        }
        let needs_warm_up = cluster.setup.subject.is_zookeeper() && !cluster.is_aged;
        aging::age(cluster).await?;
        if needs_warm_up {
            super::zookeeper::warm_up(cluster, cases).await?;
        }
        sleep(Duration::from_millis(cases[0].idle_ms)).await;
        let mut points = Vec::new();
        for case in cases {
            cluster.setup.case = case;
            points.extend(self.measure_point(cluster, apiserver.as_ref()).await?);
        }
        Ok(points)
    }

    async fn measure_point(
        &self,
        cluster: &mut Cluster<'_>,
        apiserver: Option<&Apiserver>,
    ) -> Result<Vec<Point>, BoxError> {
        let Setup { subject, case, .. } = cluster.setup;
        let point = match (&case.open_tail, case.ranges, case.kubernetes.zip(apiserver)) {
            (Some(tail), ..) => Point { figures: open_tail::measure(tail, cluster).await?, ..Point::default() },
            (_, Some(load), _) => ranges::measure(load, cluster).await?,
            (.., Some((load, apiserver))) => kubernetes::measure(load, cluster, apiserver).await?,
            (None, None, None) => match (case.storage, case.feature) {
                (Some(work), _) => storage::measure(work, cluster).await?,
                (_, Some(feature)) => Box::pin(features::measure(feature, cluster)).await?,
                (None, None) => load::measure(cluster).await?,
            },
        };
        name_points(self.plan, case, subject, point, true)
    }

    /// Reports a failure, and saves the logs of the cluster.
    async fn on_failure(&self, cluster: &Cluster<'_>, error: &BoxError) -> FailedPoint {
        let Setup { subject, case, .. } = cluster.setup;
        eprintln!("  {} failed in \"{}\": {error}", subject.name, case.name);
        let directory = self.out.join("failed").join(format!("{}-{}", self.name, cluster.name));
        let save = async {
            fs::create_dir_all(&directory)?;
            for (name, text) in cluster.collect().await? {
                fs::write(directory.join(Path::new(&name).file_name().unwrap_or_default()), text)?;
            }
            Ok::<_, BoxError>(())
        };
        match save.await {
            Ok(()) => eprintln!("  its logs are in {}", directory.display()),
            Err(error) => eprintln!("  its logs cannot be saved: {error}"),
        }
        FailedPoint::new(self.number, subject, case, error, error.is::<Violation>())
    }
}

/// Returns a measured point and the points of its regions, with their names. With `prints`, shows its main figures.
pub(super) fn name_points(
    plan: &Plan,
    case: &Case,
    subject: &Subject,
    mut point: Point,
    prints: bool,
) -> Result<Vec<Point>, BoxError> {
    let figure = plan.primary_figure();
    let figures = match point.figures.get(&figure) {
        _ if point.is_cut_off(figure) => Some("did not recover".to_owned()),
        Some(_) => Some(main_figures(plan, &point)),
        None if case != plan.primary_case() => None,
        None => return Err(format!("this case has no figure {}; choose another primary", figure.name()).into()),
    };
    if let Some(figures) = figures.filter(|_| prints) {
        eprintln!("  {}, {}: {figures}", case.name, subject.name);
    }
    let regions = plan.derived_cases(case).zip(std::mem::take(&mut point.regions));
    let named = [(case, point)].into_iter().chain(regions).map(|(case, mut point)| {
        point.figures.values_mut().for_each(|value| *value = (*value * 1e5).round() / 1e5);
        Point { subject: subject.name.clone(), case: case.name.clone(), ..point }
    });
    Ok(named.collect())
}

/// Formats the primary figure of a point, and then the plan's first other figures.
fn main_figures(plan: &Plan, point: &Point) -> String {
    let primary = plan.primary_figure();
    let others = plan.figures.iter().copied().filter(|figure| *figure != primary && !point.is_cut_off(*figure));
    let show = |figure: Figure| Some(format!("{} {}", figure.label(), figure.show(*point.figures.get(&figure)?)));
    [primary].into_iter().chain(others).filter_map(show).take(PRINTED_FIGURES_MAX).collect::<Vec<_>>().join(", ")
}

async fn within<T>(
    limit: Duration,
    problem: &str,
    work: impl Future<Output = Result<T, BoxError>>,
) -> Result<T, BoxError> {
    tokio::time::timeout(limit, work).await.map_err(|_| format!("{problem} after {limit:.0?}"))?
}

/// Rotates the subjects, and reverses them in every other round: six rounds have all orders of three.
fn in_order<T>(mut subjects: Vec<T>, round: usize) -> Vec<T> {
    // With an even number of subjects, one step in every round would put the same half of them first.
    let steps = if subjects.len().is_multiple_of(2) { (round - 1) / 2 } else { round };
    let first = steps % subjects.len();
    subjects.rotate_left(first);
    if round.is_multiple_of(2) {
        subjects.reverse();
    }
    subjects
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::in_order;

    #[test]
    fn six_rounds_have_all_orders_of_three_subjects() {
        let orders = (1..=6).map(|round| in_order(vec!["a", "b", "c"], round));
        assert_eq!(orders.collect::<BTreeSet<_>>().len(), 6);
    }

    #[test]
    fn every_subject_is_first_equally_often() {
        for count in 2..=6 {
            let firsts: Vec<usize> = (1..=2 * count).map(|round| in_order((0..count).collect(), round)[0]).collect();
            assert!((0..count).all(|subject| firsts.iter().filter(|it| **it == subject).count() == 2), "{firsts:?}");
        }
    }
}
