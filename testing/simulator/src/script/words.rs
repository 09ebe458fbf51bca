//! Describes a command in plain words, for a reader of a diagram who does not know the script language.

use super::{Command, Target, Until};

impl Command {
    pub(crate) fn in_words(&self) -> String {
        match self {
            Command::Cluster { .. } => "a new cluster starts".into(),
            Command::Tick(ids) => format!("timers are checked at {}", nodes(ids)),
            Command::Elapse(ms) => format!("{ms} ms pass for the timers alone"),
            Command::Run { ms, until: None, .. } => format!("{ms} ms pass"),
            Command::Run { until: Some(until), .. } => format!("time passes until {}", event(*until)),
            Command::Campaign(ids) => format!("an election starts at {}", nodes(ids)),
            Command::Propose { node, keys, count: None, .. } => format!("put {} at {}", keys.join(" "), target(*node)),
            Command::Propose { node, .. } => format!("many puts at {}", target(*node)),
            Command::Read { node, .. } => format!("a read at {}", target(*node)),
            Command::Members { learner: Some(learner), .. } => format!("request: node {learner} as a learner"),
            Command::Members { voters, .. } => format!("request: {} as the voters", nodes(voters)),
            Command::Transfer { .. } => "request: transfer the leadership".into(),
            Command::Switch { to, .. } => format!("request: switch to {to}"),
            Command::Deliver { .. } => "messages are delivered".into(),
            Command::Drop { .. } => "the network drops messages".into(),
            Command::Duplicate { .. } => "the network duplicates messages".into(),
            Command::Stabilize { .. } => "all pending work is done".into(),
            Command::Persist { node, .. } => format!("node {node} syncs"),
            Command::Kill(node) => format!("{} is killed", target(*node)),
            Command::Crash { node, .. } => format!("{} crashes", target(*node)),
            Command::Restart(ids) => format!("restart of {}", nodes(ids)),
            Command::Pause(node) => format!("node {node} is paused"),
            Command::Resume(node) => format!("node {node} resumes"),
            Command::Cut { from: Some(from), to: Some(to), .. } => format!("the link {from} → {to} is cut"),
            Command::Cut { between, .. } => format!("the links among {} are cut", nodes(between)),
            Command::Isolate(node) => format!("all links of node {node} are cut"),
            Command::Delay { between, ms } => format!("{ms} ms of delay among {}", nodes(between)),
            Command::Heal => "all links are restored".into(),
            Command::Status => "the transcript lists the roles".into(),
            Command::Log => "the transcript lists the logs".into(),
        }
    }
}

fn nodes(ids: &[u64]) -> String {
    let list = ids.iter().map(u64::to_string).collect::<Vec<_>>().join(", ");
    if ids.len() == 1 { format!("node {list}") } else { format!("nodes {list}") }
}

fn target(target: Target) -> String {
    match target {
        Target::Node(node) => format!("node {node}"),
        Target::Leader => "the leader".into(),
        Target::Follower => "a follower".into(),
    }
}

fn event(until: Until) -> &'static str {
    match until {
        Until::Leader => "a leader is elected",
        Until::Commit => "an entry is committed",
        Until::Ok => "a request succeeds",
        Until::Idle => "no work is left",
    }
}
