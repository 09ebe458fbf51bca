//! What a local cluster prints first: its nodes, and commands that can be copied.

use std::fmt::Write as _;
use std::path::Path;

use kv_cli::commands::connection::DEFAULT_ENDPOINTS;

use super::nodes::{NodePlan, Nodes, data_dir};
use super::{BASE_PORT_DEFAULT, ClusterArgs, relay};

const HOW_TO_STOP: &str = "\nCtrl-C stops every node that was started here.\n\n";

/// Returns a line that says what runs, and where its data is.
fn summary(arguments: &ClusterArgs, nodes: &Nodes) -> String {
    let engine = match nodes.switched {
        Some((era, engine)) => format!("{engine} (era {}, after 'engine switch')", era.number),
        None => arguments.engine().to_owned(),
    };
    let place = match arguments.directory() {
        None => "data in memory: it is gone when the cluster stops".to_owned(),
        Some(dir) if nodes.has_data => format!("continues with the data found in {}", dir.display()),
        Some(dir) => format!("new cluster, data in {}", dir.display()),
    };
    format!("{} nodes of {engine}, {place}\n", nodes.nodes.len())
}

/// Returns the line that points the command line to the nodes, unless they have the default addresses.
fn export(nodes: &Nodes) -> String {
    let endpoints = nodes.nodes.iter().map(NodePlan::http).collect::<Vec<_>>().join(",");
    match endpoints.starts_with(DEFAULT_ENDPOINTS) || DEFAULT_ENDPOINTS.starts_with(&endpoints) {
        true => String::new(),
        false => format!("  export QUORATE_ENDPOINTS={endpoints}\n"),
    }
}

/// Returns the welcome text of a cluster that writes the full [`text`] and its logs to `output`.
pub(super) fn short_text(arguments: &ClusterArgs, nodes: &Nodes, output: &Path) -> String {
    let (summary, export, program) = (summary(arguments, nodes), export(nodes), program());
    let pages: Vec<String> = nodes.nodes.iter().map(|node| format!("http://{}", node.http())).collect();
    let faults: &[&str] = if arguments.relay { &["partition leader", "heal", "kill leader"] } else { &["kill leader"] };
    let faults: Vec<String> = faults.iter().map(|words| control_command(nodes.base_port(arguments), words)).collect();
    let (pages, faults, output) = (pages.join("   "), faults.join("\n  "), output.display());
    format!(
        "{summary}
Watch the cluster on the live page of any node:

  {pages}

In a second terminal:

{export}  {program} put greeting hello
  {faults}

More commands and the nodes' logs are in {output}.
{HOW_TO_STOP}"
    )
}

/// Returns the welcome text. `pids` has the process ids, in the order of the nodes.
pub(super) fn text(arguments: &ClusterArgs, nodes: &Nodes, pids: &[u32]) -> String {
    let program = program();
    let mut text = summary(arguments, nodes) + "\n";
    for (node, pid) in nodes.nodes.iter().zip(pids) {
        let etcd = node.etcd().map(|address| format!("   etcd {address}")).unwrap_or_default();
        // Writing to memory cannot fail.
        let _ = writeln!(text, "  node {}   HTTP {}   peers {}{etcd}   pid {pid}", node.id, node.http(), node.listen());
    }
    for missing in &nodes.missing {
        let _ = writeln!(text, "  not started: {missing}");
    }
    let (first, export) = (nodes.nodes[0].http(), export(nodes));
    text += &format!(
        "
The command line and curl use the HTTP ports, the Rust client uses the peer ports:

{export}  {program} put greeting hello
  {program} get greeting
  {program} status
  {program} bench
  curl http://{first}/v1/kv/greeting
"
    );
    if let Some(address) = nodes.nodes.iter().find_map(NodePlan::etcd) {
        text += &format!("\nClients of etcd use the etcd ports:\n\n  etcdctl --endpoints={address} get greeting\n");
    }
    if let Some(node) = nodes.nodes.last() {
        text += &faults(nodes.base_port(arguments), node);
    }
    text += &format!("\nAdd a node:\n\n  {}\n", join(arguments, nodes, &first));
    if arguments.relay {
        text += &relay::welcome(arguments, &program);
    }
    text + HOW_TO_STOP
}

/// Returns the commands that pause, resume, kill and restart a node.
fn faults(base_port: u16, node: &NodePlan) -> String {
    let (verbs, note) = match node.data_dir {
        Some(_) => (vec!["pause", "resume", "kill", "restart"], ""),
        None => (vec!["pause", "resume", "kill"], "; a killed node loses its data and cannot return"),
    };
    let lines: Vec<String> =
        verbs.iter().map(|verb| control_command(base_port, &format!("{verb} {}", node.id))).collect();
    format!("\nPause or kill a node, by its id or as 'leader'{note}:\n\n  {}\n", lines.join("\n  "))
}

fn control_command(base_port: u16, words: &str) -> String {
    let flag = if base_port == BASE_PORT_DEFAULT { String::new() } else { format!(" --base-port={base_port}") };
    format!("{} cluster {words}{flag}", program())
}

/// Returns a line that tells the user how to restart a node that has exited.
pub(super) fn restart(base_port: u16, node: &NodePlan) -> String {
    match node.data_dir {
        Some(_) => {
            let command = control_command(base_port, &format!("restart {}", node.id));
            format!("to start node {} again: {command}\n", node.id)
        }
        None => cannot_return(node.id) + "\n",
    }
}

/// Explains why a node whose data was in memory is not restarted, and what to do instead.
pub(super) fn cannot_return(id: u16) -> String {
    format!(
        "node {id} had its data in memory and has forgotten its votes, so it cannot return; start the whole cluster \
         again, or run 'members remove {id}' and the command that the cluster has listed under 'Add a node'"
    )
}

fn command(arguments: &ClusterArgs, node: &NodePlan) -> String {
    let flags = node.arguments(arguments);
    flags.iter().fold(program(), |line, flag| line + " " + &quoted(flag))
}

/// Returns the command that starts a node with the next free id and joins it to the cluster.
fn join(arguments: &ClusterArgs, nodes: &Nodes, contact: &str) -> String {
    let id = nodes.last_id + 1;
    let port = nodes.base_port(arguments) + id;
    let data_dir = arguments.directory().map(|directory| data_dir(&directory, id));
    let node = NodePlan::new(arguments, id, port, data_dir, Vec::new());
    format!("{} --join={contact}", command(arguments, &node))
}

/// Returns this program's name as it was typed. A relative path becomes absolute, so that the commands work in any
/// directory.
fn program() -> String {
    let typed = std::env::args().next().unwrap_or_else(|| "kv-service".to_owned());
    let path = if typed.contains('/') { std::path::absolute(&typed).ok() } else { None };
    quoted(&path.map_or(typed, |path| path.display().to_string()))
}

/// Quotes a word so that a shell reads it back unchanged.
fn quoted(word: &str) -> String {
    let is_plain = |char: char| char.is_ascii_alphanumeric() || "-_=./:,+@%".contains(char);
    if word.chars().all(is_plain) { word.to_owned() } else { format!("'{}'", word.replace('\'', r"'\''")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_word_is_quoted_for_the_shell() {
        assert_eq!(quoted("--data-dir=/a/node-1"), "--data-dir=/a/node-1");
        assert_eq!(quoted("/it's here"), r"'/it'\''s here'");
    }
}
