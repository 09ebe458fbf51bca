//! Tells an operator who has transferred the leadership why it may not stay there.

use std::time::Duration;

use consensus_api::ReplicaStatus;

use crate::backend::Settings;

/// The engines' option that moves the leadership to a faster voter.
const REPLACE_SLOW_LEADER: &str = "replace-slow-leader";
/// That option ignores shorter round trips.
const NEGLIGIBLE: Duration = Duration::from_millis(5);

/// Returns why the current leader may hand over by itself, and the remedy.
pub(super) fn warning(status: &ReplicaStatus, settings: &Settings) -> Option<String> {
    let (leader, members) = (status.engine.leader?, &status.engine.membership);
    let rival = members.all_voters().filter(|voter| *voter != leader).max_by_key(|voter| members.priority(*voter))?;
    let options = settings.engines.options(status.engine_name);
    let follows_latency = options.iter().any(|it| it.name == REPLACE_SLOW_LEADER && settings.engine_options.is_on(it));
    let is_distant = status.diagnostics.round_trips.values().any(|round_trip| *round_trip > NEGLIGIBLE);
    let reason = match members.priority(rival).cmp(&members.priority(leader)) {
        std::cmp::Ordering::Greater => format!("node {rival} has a higher priority, and will take over"),
        std::cmp::Ordering::Equal if follows_latency && is_distant => {
            "a voter under which puts are faster may take over".to_owned()
        }
        _ => return None,
    };
    Some(format!("{reason}; to keep node {leader}, give it the highest priority with 'kv-service members priority'"))
}
