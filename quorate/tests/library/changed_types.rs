//! A build that changes a type without raising `VERSION` is refused, and its store stays usable.

use std::collections::BTreeMap;
use std::io::Read;
use std::marker::PhantomData;
use std::sync::Arc;

use parking_lot::Mutex;
use quorate::engine::EngineFactory;
use quorate::{
    BoxError, Context, Database, DatabaseStateMachine, InMemoryStateMachine, Machine, Metadata, OnDisk,
    OnDiskStateMachine, OwnDatabase, Records, StoreError, WriteSnapshot,
};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::counter::Stores;

trait Value: Clone + Default + Serialize + DeserializeOwned + Send + Sync + 'static {}

impl<T: Clone + Default + Serialize + DeserializeOwned + Send + Sync + 'static> Value for T {}

#[derive(Clone, Default, Serialize, Deserialize)]
struct Old<T = u32> {
    amount: T,
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct Extended {
    amount: u32,
    #[serde(default)]
    times: u32,
}

/// A state machine of every kind with these types of the command, the reply and the state, which stays empty.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Typed<C, R = Old, S = Old, const VERSION: u32 = 1> {
    items: BTreeMap<String, Vec<S>>,
    #[serde(skip)]
    types: PhantomData<(C, R)>,
}

impl<C: Value, R: Value, S: Value, const V: u32> InMemoryStateMachine for Typed<C, R, S, V> {
    type Command = C;
    type Reply = R;

    const VERSION: u32 = V;

    fn apply(&mut self, _: C, _: Context) -> R {
        R::default()
    }
}

impl<C: Value, R: Value> OnDiskStateMachine for Typed<C, R> {
    type Command = C;
    type Reply = R;

    fn apply(&self, _: C, _: Context, _: &mut Records) -> Result<R, StoreError> {
        Ok(R::default())
    }
}

/// A database that has only metadata.
#[derive(Clone, Default)]
struct Stored(Arc<Mutex<BTreeMap<Vec<u8>, Vec<u8>>>>);

struct InDatabase<C, R>(Stored, PhantomData<(C, R)>);

impl Stored {
    fn with<C: Value, R: Value>(&self) -> OwnDatabase<InDatabase<C, R>> {
        let stored = self.clone();
        OwnDatabase::new(move |_| Ok(InDatabase(stored.clone(), PhantomData)))
    }
}

impl<C: Value, R: Value> DatabaseStateMachine for InDatabase<C, R> {
    type Command = C;
    type Reply = R;

    fn apply(&mut self, _: C, _: Context) -> Result<R, BoxError> {
        Ok(R::default())
    }
}

impl<C: Value, R: Value> Database for InDatabase<C, R> {
    fn commit(&mut self, changes: &[(&[u8], Option<&[u8]>)]) -> Result<(), BoxError> {
        let mut stored = self.0.0.lock();
        for (key, value) in changes {
            stored.remove(*key);
            stored.extend(value.map(|value| (key.to_vec(), value.to_vec())));
        }
        Ok(())
    }

    fn metadata(&mut self) -> Result<Metadata, BoxError> {
        Ok(self.0.0.lock().clone().into_iter().collect())
    }

    fn sync(&mut self) -> Result<(), BoxError> {
        Ok(())
    }

    fn snapshot(&mut self) -> Result<WriteSnapshot, BoxError> {
        Err("no node needs a snapshot".into())
    }

    fn install(&mut self, _: &mut dyn Read) -> Result<(), BoxError> {
        Err("no node needs a snapshot".into())
    }
}

/// Restarts node 3 of a running cluster with a changed build, which must be refused for `what`, and then as before.
async fn refuses<M: Machine<Input = Old>>(engine: EngineFactory, old: [M; 3], changed: impl Machine, what: &str) {
    let (stores, third) = (Stores::new(engine), old[2].clone());
    let [one, _two, three] = stores.start_all(old).await.map(Result::unwrap);
    three.propose(Old::default()).await.unwrap();
    three.shutdown().await.unwrap();
    let error = stores.start(3, changed).await.unwrap_err().to_string();
    assert!(error.contains(what) && error.contains("raise `VERSION`"), "{error}");
    one.propose(Old::default()).await.unwrap();
    stores.start(3, third).await.unwrap().propose(Old::default()).await.unwrap();
}

async fn a_rolling_restart_with_another_type_is_refused_at_its_first_node(engine: EngineFactory) {
    let old = <[Typed<Old>; 3]>::default;
    refuses(engine, old(), Typed::<Extended>::default(), "commands").await;
    refuses(engine, old(), Typed::<Old, Old<f64>>::default(), "replies").await;
    refuses(engine, old(), Typed::<Old, Old, Old<f64>>::default(), "state").await;
    refuses(engine, old().map(OnDisk), OnDisk(Typed::<Old<f64>>::default()), "commands").await;
    let stored = <[Stored; 3]>::default();
    refuses(engine, stored.each_ref().map(Stored::with::<Old, Old>), stored[2].with::<Extended, Old>(), "commands")
        .await;
}

async fn founders_with_other_types_do_not_start(engine: EngineFactory) {
    let (stores, old) = (Stores::new(engine), Typed::<Old>::default);
    let (one, _, three) =
        tokio::join!(stores.start(1, old()), stores.start(2, old()), stores.start(3, Typed::<Extended>::default()));
    assert!([one.unwrap_err(), three.unwrap_err()].iter().all(|error| error.to_string().contains("raise `VERSION`")));
}

/// Serde does not tell which fields the variants of this enum have.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(tag = "kind")]
enum Tagged<T> {
    #[default]
    Nothing,
    Add(T),
}

async fn a_node_halts_before_a_command_that_it_would_execute_without_a_hidden_field(engine: EngineFactory) {
    let stores = Stores::new(engine);
    let [one, two, three] = stores.start_all(<[Typed<Tagged<Old>>; 3]>::default()).await.map(Result::unwrap);
    three.shutdown().await.unwrap();
    let three = stores.start(3, Typed::<Tagged<Extended>>::default()).await.unwrap();
    // The outcome is unknown if the others halt before this node learns of the commit.
    let _ = three.propose(Tagged::Add(Extended { amount: 1, times: 5 })).await;
    let halted = tokio::select! { halted = one.stopped() => halted, halted = two.stopped() => halted };
    assert!(halted.unwrap_err().to_string().contains("raise `VERSION`"));

    let _ = tokio::join!(one.shutdown(), two.shutdown(), three.shutdown());
    for node in
        stores.start_all(<[Typed<Tagged<Extended>, Old, Old, 2>; 3]>::default()).await.map(Result::unwrap).iter()
    {
        node.propose(Tagged::Nothing).await.unwrap();
    }
}

simulated_with_each_engine!(
    a_rolling_restart_with_another_type_is_refused_at_its_first_node,
    founders_with_other_types_do_not_start,
    a_node_halts_before_a_command_that_it_would_execute_without_a_hidden_field,
);
