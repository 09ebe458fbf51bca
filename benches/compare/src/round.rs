//! One round of a plan: every subject in every case. A failure costs one point, and the next case gets a new cluster.

use std::path::Path;
use std::time::Duration;

use benches::BoxError;
use futures_util::future::join_all;

use crate::cluster::Cluster;
use crate::figure::Figures;
use crate::plan::{CONTROL, Case, Plan, RAFT};
use crate::results::{Point, Violation};
use crate::{batches, open_loop};

/// The time limit for starting a cluster, and for a case beyond its window.
const TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) struct Round<'a> {
    pub plan: &'a Plan,
    /// The round's number, starting at 1. It seeds the relay and sets the order of the subjects.
    pub number: usize,
    pub program: &'a Path,
    pub out: &'a Path,
}

impl Round<'_> {
    pub(crate) async fn measure(&self) -> Vec<Point> {
        let subjects = in_order(self.plan.subjects(), self.number);
        let mut points = Vec::new();
        for cases in self.plan.cases.chunk_by(Case::shares_cluster) {
            for together in subjects.chunks(if self.plan.concurrent { subjects.len() } else { 1 }) {
                self.measure_together(together, cases, &mut points).await;
            }
        }
        points
    }

    /// All clusters are ready before a case begins, and no cluster stops before the case has ended on all of them.
    async fn measure_together(&self, subjects: &[&str], cases: &[Case], points: &mut Vec<Point>) {
        let mut clusters: Vec<Option<Cluster>> = subjects.iter().map(|_| None).collect();
        for case in cases {
            let ready = subjects
                .iter()
                .zip(&mut clusters)
                .map(|(subject, slot)| within(TIMEOUT, self.prepare(subject, case, slot)));
            let limit = TIMEOUT + Duration::from_millis(case.warmup_ms + case.window_ms);
            let ready = join_all(ready).await.into_iter();
            let outcomes =
                join_all(ready.map(|cluster| async move { within(limit, measure_case(case, cluster?)).await })).await;
            for ((subject, slot), outcome) in subjects.iter().zip(&mut clusters).zip(outcomes) {
                let mut point = Point { subject: (*subject).to_owned(), case: case.name.clone(), ..Point::default() };
                match outcome {
                    Ok(figures) => {
                        point.figures =
                            figures.into_iter().map(|(figure, value)| (figure, (value * 1e5).round() / 1e5)).collect()
                    }
                    Err(error) => {
                        eprintln!("  {subject} failed in \"{}\": {error}", case.name);
                        if let Some(cluster) = slot.take() {
                            eprintln!("  its logs stay in {}", cluster.keep_files().display());
                        }
                        (point.error, point.is_violation) = (Some(error.to_string()), error.is::<Violation>());
                    }
                }
                points.push(point);
            }
        }
    }

    async fn prepare<'c>(
        &self,
        subject: &str,
        case: &Case,
        slot: &'c mut Option<Cluster>,
    ) -> Result<&'c mut Cluster, BoxError> {
        let cluster = match slot.take() {
            Some(cluster) => cluster,
            None => Cluster::spawn(self, if subject == CONTROL { RAFT } else { subject }, case).await?,
        };
        let cluster = slot.insert(cluster);
        cluster.prepare(case).await?;
        Ok(cluster)
    }
}

async fn measure_case(case: &Case, cluster: &mut Cluster) -> Result<Figures, BoxError> {
    match (case.batch, case.open_tail, case.failover) {
        (Some(batch), ..) => batches::measure(batch, case, &cluster.processes).await,
        (_, Some(tail), _) => tail.measure(case, &mut cluster.processes).await,
        (.., Some(failover)) => failover.measure(case, cluster).await,
        _ => open_loop::measure(case, cluster).await,
    }
}

async fn within<T>(limit: Duration, work: impl Future<Output = Result<T, BoxError>>) -> Result<T, BoxError> {
    tokio::time::timeout(limit, work).await.map_err(|_| format!("no result within {limit:?}"))?
}

/// Rotates the subjects, and reverses them in every other round: six rounds have all orders of three.
fn in_order(mut subjects: Vec<&str>, round: usize) -> Vec<&str> {
    let first = round % subjects.len();
    subjects.rotate_left(first);
    if round.is_multiple_of(2) {
        subjects.reverse();
    }
    subjects
}

#[cfg(test)]
mod tests {
    #[test]
    fn six_rounds_have_all_orders_of_three_subjects() {
        let orders = (1..=6).map(|round| super::in_order(vec!["a", "b", "c"], round));
        assert_eq!(orders.collect::<std::collections::BTreeSet<_>>().len(), 6);
    }
}
