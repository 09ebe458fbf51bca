//! A node restores what it has saved, or fails before anything depends on it.

use consensus_api::{StoreError, Tables};
use serde::Deserialize;

use super::batches::batch;
use super::*;
use crate::machine::encoding::tests::{Sample, Unreadable, samples};

/// Collects its commands.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct List<T, const VERSION: u32 = 1>(Vec<T>);

impl<T: Clone + Serialize + DeserializeOwned + Send + Sync + 'static, const V: u32> InMemoryStateMachine
    for List<T, V>
{
    type Command = Vec<T>;
    type Reply = ();

    const VERSION: u32 = V;

    fn apply(&mut self, items: Vec<T>, _: Context) {
        self.0.extend(items);
    }
}

fn restored<M: Machine>(blank: M, tables: &Arc<MemoryTables>) -> Result<M, MachineError> {
    tables.crash(0);
    try_open(blank, tables).map(|node| node.reader.blocking_read(M::clone))
}

#[test]
fn the_initial_state_survives_a_crash() {
    let tables = Arc::default();
    try_open(List::<u32>(vec![1000]), &tables).unwrap();
    assert_eq!(restored(List::<u32>(Vec::new()), &tables).unwrap().0, [1000]);
}

#[test]
fn a_large_state_is_restored_unchanged() {
    let (tables, mut expected) = (Arc::default(), List::<Sample>(samples(60_000)));
    let mut node = try_open(expected.clone(), &tables).unwrap();
    assert!(record_count(&tables, tables::STATE) > 8, "the state has over 4 MiB");
    assert!(restored(List(Vec::new()), &tables).unwrap() == expected);

    node.submit(&batch(1, &[("", samples(100))]));
    node.adapter.flush().unwrap();
    expected.0.extend(samples(100));
    assert!(restored(List(Vec::new()), &tables).unwrap() == expected);
}

/// Gains a value that it cannot read with its first command.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Fragile(String, Option<Unreadable>);

impl InMemoryStateMachine for Fragile {
    type Command = usize;
    type Reply = Unreadable;

    fn apply(&mut self, bytes: usize, _: Context) -> Unreadable {
        self.0 = "x".repeat(bytes);
        *self.1.insert(Unreadable::WIDE)
    }
}

#[test]
fn a_state_of_any_size_that_cannot_be_read_does_not_replace_the_log() {
    for bytes in [0, 5 << 20] {
        let tables = Arc::default();
        let mut node = try_open(Fragile::default(), &tables).unwrap();
        assert_eq!(node.submit(&keyed("k", &bytes)), Outcome::Executed(None));
        assert!(node.adapter.flush().unwrap_err().to_string().contains("cannot be decoded"));
        assert_eq!(node.adapter.persisted().unwrap(), LogIndex::ZERO);
        assert!(restored(Fragile::default(), &tables).unwrap().1.is_none());
    }
}

#[derive(Clone)]
struct Stored;

impl OnDiskStateMachine for Stored {
    type Command = Sample;
    type Reply = Sample;

    fn apply(&self, sample: Sample, _: Context, records: &mut Records) -> Result<Sample, StoreError> {
        records.put("k", &sample)?;
        records.put("k", &Unreadable::WIDE).unwrap_err();
        Ok(records.get("k")?.unwrap())
    }
}

#[test]
fn a_value_passes_unchanged_through_a_command_a_record_and_a_reply() {
    let mut node = try_open(OnDisk(Stored), &Arc::default()).unwrap();
    for (number, sample) in (1..).zip(samples(1000)) {
        let Outcome::Executed(Some(all)) = node.submit(&batch(number, &[("", sample.clone())])) else { panic!() };
        let Some(Outcome::Executed(Some(reply))) = Outcome::all_in(&all.0).next() else { panic!() };
        assert_eq!(encoding::decode::<Sample>(&reply).unwrap(), sample);
    }
}

#[test]
fn a_new_field_without_a_new_version_prevents_the_start_and_changes_nothing() {
    #[derive(Clone, Debug, Serialize, Deserialize)]
    struct Old {
        count: u8,
    }
    #[derive(Clone, Debug, Serialize, Deserialize)]
    struct New {
        count: u8,
        #[serde(default)]
        added: u8,
    }

    let tables = Arc::default();
    try_open(List::<Old>(Vec::new()), &tables).unwrap();
    assert!(matches!(restored(List::<New>(Vec::new()), &tables), Err(MachineError::VersionNotRaised { .. })));

    let tables = Arc::default();
    try_open(List::<Old>(vec![Old { count: 3 }]), &tables).unwrap();
    let error = restored(List::<New>(Vec::new()), &tables).unwrap_err();
    assert!(matches!(error, MachineError::VersionNotRaised { version: 1, .. }), "{error}");
    assert_eq!(restored(List::<Old>(Vec::new()), &tables).unwrap().0[0].count, 3);
    assert_eq!(restored(List::<New, 2>(Vec::new()), &tables).unwrap().0[0].count, 3);
}

#[test]
fn a_new_field_in_a_record_without_a_new_version_halts_the_node_before_the_record_is_written() {
    // The types of all builds have the same name.
    macro_rules! run_build {
        ($tables:ident, $key:literal, $($field:ident),*) => {{
            #[derive(Clone, Default, Serialize, Deserialize)]
            struct Job { $($field: u8),* }
            impl OnDiskStateMachine for Job {
                type Command = ();
                type Reply = ();
                fn apply(&self, (): (), _: Context, records: &mut Records) -> Result<(), StoreError> {
                    records.put("k", self)
                }
            }
            try_open(OnDisk(Job::default()), &$tables).unwrap().try_apply(payload(&keyed($key, &())))
        }};
    }
    let tables: Arc<MemoryTables> = Arc::default();
    run_build!(tables, "a", count).unwrap();
    // The log would supply the lost records again, to whichever build starts next.
    tables.crash(0);
    assert!(matches!(run_build!(tables, "b", count, added), Err(MachineError::VersionNotRaised { .. })));
    run_build!(tables, "b", count).unwrap();
}

#[test]
fn blank_tables_in_a_used_directory_need_its_first_initial_state() {
    let directory = tempfile::tempdir().unwrap();
    let open = |number| {
        let (tables, directory) = (Arc::new(MemoryTables::default()), Some(directory.path()));
        let adapter = Adapter::open(Reader::new(List::<u32>(vec![number])), tables, "".as_ref()).unwrap();
        adapter.begin(directory, &members(0)).err()
    };
    assert!(matches!([1000, 0, 1000].map(open), [None, Some(MachineError::OtherInitialState), None]));
}

#[test]
fn a_set_whose_order_changes_the_fingerprint_does_not_prevent_a_restart() {
    #[derive(Clone, Default, Serialize, Deserialize)]
    struct Unordered(#[serde(serialize_with = "as_list")] std::collections::HashSet<u32>);
    fn as_list<S: serde::Serializer>(set: &std::collections::HashSet<u32>, to: S) -> Result<S::Ok, S::Error> {
        Vec::from_iter(set).serialize(to)
    }
    impl InMemoryStateMachine for Unordered {
        type Command = ();
        type Reply = ();
        const CHECKS_SNAPSHOTS: bool = false;
        fn apply(&mut self, (): (), _: Context) {}
    }

    let tables = Arc::default();
    try_open(Unordered((0..100).collect()), &tables).unwrap();
    assert_eq!(restored(Unordered::default(), &tables).unwrap().0.len(), 100);
}

#[test]
fn a_state_in_message_pack_is_restored_and_saved_in_the_current_encoding() {
    let tables: Arc<MemoryTables> = Arc::default();
    try_open(List::<Option<Option<u8>>>(Vec::new()), &tables).unwrap();
    let (mut header, mut changes) = (tables::Header::read(&*tables).unwrap().unwrap(), Default::default());
    let write = |to: &mut dyn Write| Ok(rmp_serde::encode::write_named(to, &[Some(7)][..])?);
    header.stream = tables::write_stream(&*tables, header.stream, &mut changes, write).unwrap();
    header.extension.saved_by = None;
    header.put(&mut changes).unwrap();
    tables.write(changes).unwrap();

    let mut node = try_open(List::<Option<Option<u8>>>(Vec::new()), &tables).unwrap();
    node.submit(&batch(1, &[("", vec![Some(None::<u8>)])]));
    node.adapter.flush().unwrap();
    assert_eq!(restored(List::<Option<Option<u8>>>(Vec::new()), &tables).unwrap().0, [Some(Some(7)), Some(None)]);
}
