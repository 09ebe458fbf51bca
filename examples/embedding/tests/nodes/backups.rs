//! A cluster that does not begin with a blank state: from a backup, or from an initial state of the program.

use quorate::engine::EngineFactory;
use quorate::{Context, Machine, Node, OnDisk, OnDiskStateMachine, QUEPAXA, Records, StartError, StoreError};

use crate::cluster::{Cluster, Words, add, retry, words};

pub(crate) async fn start<M: Machine>(cluster: &Cluster, id: u64, machine: M) -> Node<M> {
    cluster.builder(id).peers(cluster.founders.clone()).start(cluster.directory(id), machine).await.unwrap()
}

async fn a_node_that_joins_gets_the_initial_state_of_the_founders(engine: EngineFactory) {
    let cluster = Cluster::new(engine, 1);
    let founder = start(&cluster, 1, Words(["a".to_owned()].into())).await;
    add(&founder, "b").await;
    let joined = cluster.join(cluster.builder(2), 2, &founder).await.unwrap();
    assert_eq!(words(&joined).await, "a b");
    tokio::try_join!(founder.shutdown(), joined.shutdown()).unwrap();
}

async fn founders_with_other_initial_states_start_only_once_these_are_equal(engine: EngineFactory) {
    let cluster = Cluster::new(engine, 2);
    let try_start = async |id, word: &str| {
        let builder = cluster.builder(id).peers(cluster.founders.clone());
        builder.start(cluster.directory(id), Words([word.to_owned()].into())).await
    };
    for refused in <[_; 2]>::from(tokio::join!(try_start(1, "a"), try_start(2, "b"))) {
        assert!(refused.unwrap_err().to_string().contains("has another initial state"));
    }
    let (one, two) = tokio::try_join!(try_start(1, "b"), try_start(2, "b")).unwrap();
    assert_eq!(words(&one).await, "b");
    tokio::try_join!(one.shutdown(), two.shutdown()).unwrap();
}

#[derive(Clone)]
pub(crate) struct WordsOnDisk;

impl OnDiskStateMachine for WordsOnDisk {
    type Command = String;
    type Reply = ();

    fn apply(&self, word: String, _: Context, records: &mut Records) -> Result<(), StoreError> {
        records.put(&word, &word)
    }
}

pub(crate) fn listed(records: &Records) -> String {
    Words(records.list("", "", 9).unwrap().into_iter().map(|it| it.1).collect()).text()
}

async fn back_up_and_restore<M: Machine<Input = String>>(
    engine: EngineFactory,
    machine: M,
    text: fn(&M::State) -> String,
) {
    let (old, new) = (Cluster::new(QUEPAXA, 1), Cluster::new(engine, 2));
    let (node, file) = (start(&old, 1, machine.clone()).await, old.directory(0));
    assert!(matches!(new.builder(1).restore(&file, new.directory(1)).await, Err(StartError::NoBackup { .. })));
    retry(async || node.propose_with_key("k", "a".into()).await).await;
    node.backup(file.join("in a missing folder")).await.unwrap_err();
    node.backup(&file).await.unwrap();
    retry(async || node.propose("too-late".into()).await).await;
    node.shutdown().await.unwrap();

    new.builder(1).restore(&file, old.directory(1)).await.unwrap_err();
    for id in 1..=2 {
        new.builder(id).restore(&file, new.directory(id)).await.unwrap();
    }
    let (one, two) = tokio::join!(start(&new, 1, machine.clone()), start(&new, 2, machine));
    for (key, word) in [("k", "repeated"), ("l", "b")] {
        retry(async || one.propose_with_key(key, word.into()).await).await;
    }
    assert_eq!(retry(async || two.read(text).await).await, "a b");
    tokio::try_join!(one.shutdown(), two.shutdown()).unwrap();
}

async fn a_backup_begins_a_new_cluster_with_the_state_and_the_keys(engine: EngineFactory) {
    tokio::join!(
        back_up_and_restore(engine, Words::default(), Words::text),
        back_up_and_restore(engine, OnDisk(WordsOnDisk), listed)
    );
}

with_each_engine!(
    founders_with_other_initial_states_start_only_once_these_are_equal,
    a_node_that_joins_gets_the_initial_state_of_the_founders,
    a_backup_begins_a_new_cluster_with_the_state_and_the_keys
);
