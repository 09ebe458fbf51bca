//! Commands that share an entry behave like commands with entries of their own.

use super::*;

/// Returns a batch of keys and commands, with this number in a node's session.
pub(super) fn batch<C: Serialize + DeserializeOwned>(number: u64, commands: &[(&str, C)]) -> Envelope {
    batch_with(Format::LATEST_MARK, Terms::default(), number, commands)
}

/// Works like [`batch`], for the format with this mark.
pub(super) fn batch_with<C: Serialize + DeserializeOwned>(
    version: u32,
    terms: Terms,
    number: u64,
    commands: &[(&str, C)],
) -> Envelope {
    let encoded = Vec::from_iter(commands.iter().map(|(_, it)| encoding::encode(it).unwrap()));
    let commands = commands.iter().zip(&encoded).map(|((key, _), encoded)| BatchedCommand { version: 1, key, encoded });
    let command = CommandBatch { format: Format::of(version), key_ttl_ms: 0, terms, commands: commands.collect() };
    Envelope {
        version,
        session: SessionId::Process(7),
        number,
        acked_below: number,
        command: command.encode(),
        ..keyed("", &())
    }
}

fn replies<const N: usize>(node: &mut Node, number: u64, commands: [(&str, &str); N]) -> Vec<String> {
    let bytes = |outcome| match outcome {
        Outcome::Executed(Some(reply)) | Outcome::Repeated(Some(reply)) => reply.0,
        other => panic!("{other:?}"),
    };
    let all = bytes(node.submit(&batch(number, &commands.map(|(key, text)| (key, text.to_owned())))));
    Outcome::all_in(&all).map(|outcome| encoding::decode(&bytes(outcome)).unwrap()).collect()
}

#[test]
fn a_key_counts_once_within_a_batch_across_batches_and_across_formats() {
    let mut node = open(&Arc::default());
    node.submit(&keyed("old", &"a"));
    for _ in 0..2 {
        assert_eq!(replies(&mut node, 1, [("k", "b"), ("", "c"), ("k", "x"), ("old", "x")]), ["a", "b", "a", ""]);
    }
    assert_eq!(replies(&mut node, 2, [("k", "x"), ("", "d")]), ["a", "c"]);
}

#[test]
fn each_command_has_its_own_index_also_after_a_restart() {
    let tables = Arc::default();
    let mut node = open(&tables);
    assert_eq!(replies(&mut node, 1, [("", "context"); 3]), ["1 1 1", "2 1 1", "3 1 1"]);
    node.adapter.flush().unwrap();
    assert_eq!(open(&tables).set("context"), "4 1 1");
}

#[test]
fn a_node_halts_before_the_whole_batch_if_it_cannot_decode_one_command() {
    let mut node = open(&Arc::default());
    let error = node.try_apply(payload(&batch(1, &[("", Some("a".to_owned())), ("", None)]))).unwrap_err();
    assert!(matches!(error, MachineError::UnknownCommand { .. }), "{error}");
    assert_eq!(node.text().unwrap(), "");
}
