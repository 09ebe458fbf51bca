//! Measures the points of a round in virtual time. Each point is one call of the subject's program, which runs the
//! [`Scenario`] with the number of the round as its seed. The calls are independent, so all cores work on them.

use std::process::Stdio;

use compare::BoxError;
use futures_util::{StreamExt, stream};
use scenario::{CostModel, Counts, Failure, Load, Outcome, Route, Scenario};
use tokio::io::AsyncWriteExt;
use tokio::process::Command;

use super::command_line::setting_flags;
use super::load::{LEADERSHIP_MOVED, add_event_figures};
use super::load_figures::summarize;
use super::round::name_points;
use super::{Violation, generator, offered_load};
use crate::figure::{Figure, Figures};
use crate::plan::{Case, Plan, Subject};
use crate::programs::Programs;
use crate::results::{FailedPoint, Point};

/// Only the first rounds keep their timelines, of which a plot shows one.
const TIMELINE_ROUNDS_MAX: usize = 9;

/// A scenario that no seed can run. It ends the whole run.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct Invalid(String);

pub(crate) struct SimulatedRound<'a> {
    pub plan: &'a Plan,
    /// The round's number, starting at 1.
    pub number: usize,
    pub programs: &'a Programs,
    pub model: &'a CostModel,
    /// Whether the run goes on after a point has failed.
    pub keeps_going: bool,
}

impl SimulatedRound<'_> {
    /// Returns the points that were measured, and adds the others to `failures`.
    pub(crate) async fn measure(&self, failures: &mut Vec<FailedPoint>) -> Result<Vec<Point>, BoxError> {
        let (plan, cores) = (self.plan, std::thread::available_parallelism()?.get());
        let wanted = plan.measured_cases().flat_map(|case| plan.subjects.iter().map(move |subject| (case, subject)));
        let wanted: Vec<_> = wanted.filter(|(case, subject)| case.measures(&subject.name)).collect();
        // A slow point must not hold up the next points, but the results keep the order of the plan.
        let calls =
            wanted.iter().enumerate().map(async |(at, (case, subject))| (at, self.measure_point(case, subject).await));
        let mut outcomes: Vec<_> = stream::iter(calls).buffer_unordered(cores).collect().await;
        outcomes.sort_by_key(|(at, _)| *at);
        let mut points = Vec::new();
        for ((case, subject), (_, outcome)) in wanted.into_iter().zip(outcomes) {
            let (name, round) = (&subject.name, self.number);
            match outcome.and_then(|point| name_points(plan, case, subject, point, round == 1)) {
                Ok(named) => points.extend(named),
                Err(error) if error.is::<Invalid>() => {
                    return Err(format!("{name} in \"{}\": {error}", case.name).into());
                }
                Err(error) => {
                    eprintln!("  {name} failed in \"{}\" with seed {round}: {error}", case.name);
                    failures.push(FailedPoint::new(round, subject, case, &error, error.is::<Violation>()));
                    if !self.keeps_going {
                        return Err("a point failed; fix the cause and repeat the command, or add --keep-going".into());
                    }
                }
            }
        }
        Ok(points)
    }

    async fn measure_point(&self, case: &Case, subject: &Subject) -> Result<Point, BoxError> {
        let scenario = serde_json::to_vec(&self.scenario(case, subject)?)?;
        let mut command = Command::new(self.programs.path_of(subject));
        command.arg("simulate").stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.kill_on_drop(true).spawn()?;
        child.stdin.take().ok_or("the simulation has no input")?.write_all(&scenario).await?;
        let output = child.wait_with_output().await?;
        if !output.status.success() {
            let said = String::from_utf8_lossy(&output.stderr);
            let problem = format!("the simulation has ended with {}: {}", output.status, said.trim());
            return Err(if said.contains("panicked") { Violation(problem).into() } else { problem.into() });
        }
        let outcome =
            serde_json::from_slice::<Result<Outcome, Failure>>(&output.stdout)?.map_err(|failure| match failure {
                Failure::Invalid(remedy) => Invalid(remedy).into(),
                Failure::Unfit(remedy) => remedy.into(),
                Failure::LeaderMoved => LEADERSHIP_MOVED.into(),
                Failure::Violation(problem) => BoxError::from(Violation(problem)),
            })?;
        let mut point = point_of(case, outcome)?;
        if self.number > TIMELINE_ROUNDS_MAX {
            point.timeline.clear();
            point.regions.iter_mut().for_each(|region| region.timeline.clear());
        }
        Ok(point)
    }

    fn scenario(&self, case: &Case, subject: &Subject) -> Result<Scenario, BoxError> {
        let (seed, protocol) = (self.number as u64, subject.protocol_in(case));
        let mut routes: Vec<Route> = case.client_regions().into_iter().map(|(_, node)| Route::Node(node)).collect();
        if routes.is_empty() {
            routes.push(if case.spread { Route::Spread } else { case.client.map_or(Route::Leader, Route::Node) });
        }
        let load = |(number, route): (u64, &Route)| {
            let mut flags = vec![format!("--protocol={}", protocol.name())];
            flags.extend(generator::load_flags(case, number, routes.len() as u64, seed));
            Load { flags, route: *route }
        };
        Ok(Scenario {
            seed,
            model: self.model.clone(),
            nodes: (1..=case.nodes + case.learners())
                .map(|id| setting_flags(self.programs, subject, case, id))
                .collect(),
            voters: case.nodes,
            leader: case.leader,
            links: case.initial_links()?,
            node_rate_bytes_per_s: case.node_rate_bytes_per_s,
            protocol,
            loads: (0..).zip(&routes).map(load).collect(),
            idle_ms: case.idle_ms,
            warmup_ms: case.warmup_ms,
            window_ms: case.window_ms,
            steps: case.steps(&subject.engine, seed)?,
            leader_stays_ms: case.leader_stays_ms(),
            backlog: case.backlog,
            open_tail: case.open_tail.clone(),
        })
    }
}

fn point_of(
    case: &Case,
    Outcome { reports, counts, has_killed, changes, first_put_us }: Outcome,
) -> Result<Point, BoxError> {
    let Counts { messages, bytes, syncs, written_entries, rewritten_entries, leaderships, .. } = counts;
    let totals = [(Figure::MovedBytes, bytes), (Figure::RewrittenEntries, rewritten_entries)];
    let as_figure = |(figure, count): (Figure, u64)| (figure, count as f64);
    if let Some(us) = first_put_us {
        let figures = totals.into_iter().chain([(Figure::FirstPutUs, us)]).map(as_figure).collect();
        return Ok(Point { figures, ..Point::default() });
    }
    let reports: Vec<_> = reports.into_iter().map(serde_json::from_value).collect::<Result<_, _>>()?;
    offered_load::check(case, &reports)?;
    let mut point = summarize(case, &reports)?;
    let further = [
        (Figure::WrittenEntries, written_entries),
        (Figure::NewLeaders, leaderships),
        (Figure::NodesWithSnapshot, counts.nodes_with_snapshot),
    ];
    let mut figures: Figures = totals.into_iter().chain(further).map(as_figure).collect();
    // As in a real run, the costs of the remaining nodes are not those of the cluster.
    if let Some(operations) = Some(point.figures[&Figure::Operations]).filter(|count| *count > 0.0 && !has_killed) {
        let costs = [
            (Figure::MessagesPerOperation, messages),
            (Figure::BytesPerOperation, bytes),
            (Figure::SyncsPerOperation, syncs),
        ];
        figures.extend(costs.map(|(figure, count)| (figure, count as f64 / operations)));
        figures.insert(Figure::EngineBusyShare, counts.leader_busy_us as f64 / (case.window_ms * 1000) as f64);
    }
    point.figures.extend(figures);
    add_event_figures(case, &mut point, changes)?;
    for figures in point.regions.iter_mut().map(|region| &mut region.figures).chain([&mut point.figures]) {
        figures.retain(|figure, _| figure.is_simulated());
    }
    Ok(point)
}
