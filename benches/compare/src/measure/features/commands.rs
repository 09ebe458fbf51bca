//! Times a feature on the command line: an operation is one run of the subject's program, or of the `etcdctl` beside etcd.

use std::process::Stdio;

use compare::BoxError;
use local_cluster::program_at;
use tokio::process::Command;

use super::keys::Keys;
use super::{TTL, expect, time, time_prepared};
use crate::measure::closed_loop::letters;
use crate::measure::cluster::{Cluster, Setup};
use crate::plan::Feature;
use crate::results::Point;

pub(super) async fn measure(feature: Feature, cluster: &Cluster<'_>, keys: &Keys) -> Result<Point, BoxError> {
    let Setup { case, out, .. } = cluster.setup;
    let (directory, value) = (tempfile::tempdir_in(out)?, letters(case.fixed_value_bytes()));
    let (prefix, count, ttl_s) = (&keys.prefix, keys.count, TTL.as_secs());
    let operation = async |number: u64| {
        let (key, file) = (keys.key(number), directory.path().join(format!("{:x}", rand::random::<u64>())));
        let same = |words: String| [words.clone(), words];
        let words = match feature {
            Feature::Put => same(format!("put {key} {value}")),
            Feature::Get => same(format!("get {key}")),
            Feature::List => [format!("scan {prefix} --limit={count}"), format!("get --prefix {prefix}")],
            Feature::ListKeys => [format!("kv {prefix} --limit={count}"), format!("get --prefix --keys-only {prefix}")],
            Feature::Backup => same("snapshot save".to_owned()),
            Feature::Verify => ["verify", "endpoint hashkv"].map(str::to_owned),
            Feature::Grant => [format!("session open --ttl={ttl_s}"), format!("lease grant {ttl_s}")],
            Feature::Lock => same("lock name -- true".to_owned()),
            Feature::Status => ["status", "endpoint status"].map(str::to_owned),
            Feature::Members => ["members", "member list"].map(str::to_owned),
            _ => unreachable!("{feature:?} has no command"),
        };
        let mut command = command(cluster, &words);
        let printed = run(command.args((feature == Feature::Backup).then_some(file))).await?;
        match feature {
            Feature::List | Feature::ListKeys => {
                expect(printed.matches(prefix).count() as u64, count, "keys in a list")
            }
            _ => Ok(()),
        }
    };
    if feature != Feature::DeletePrefix {
        return time(cluster, operation).await;
    }
    let delete = async |keys: Keys| {
        let words = format!("del --prefix {}", keys.prefix);
        run(&mut command(cluster, &[words.clone(), words])).await?;
        expect(keys.count_at(cluster, cluster.leader).await?, 0, "keys after their deletion")
    };
    time_prepared(cluster, async |_| Keys::new(cluster, case.input_size(), 0).await, delete).await
}

/// Returns the command with the words for `kv-service`, or with those for `etcdctl`.
fn command(cluster: &Cluster<'_>, [ours, of_etcd]: &[String; 2]) -> Command {
    let Setup { programs, subject, out, .. } = cluster.setup;
    let mut command = Command::from(program_at(&programs.command_line_of(subject), out));
    command.arg(format!("--endpoints={}", cluster.nodes[&cluster.client()].http));
    command.args(if subject.is_etcd() { of_etcd } else { ours }.split(' '));
    command.stdin(Stdio::null()).kill_on_drop(true);
    command
}

/// Returns the output of a command that succeeds.
async fn run(command: &mut Command) -> Result<String, BoxError> {
    let output = command.output().await?;
    match output.status.success() {
        true => Ok(String::from_utf8_lossy(&output.stdout).into_owned()),
        false => Err(format!("a command has failed: {}", String::from_utf8_lossy(&output.stderr).trim()).into()),
    }
}
