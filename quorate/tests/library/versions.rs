//! Builds with different versions in one cluster. `examples/embedding` follows the whole procedure with processes.

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use quorate::engine::EngineFactory;
use quorate::{BoxError, Context, InMemoryStateMachine, MachineError, Node, Rejection, RequestError, Snapshot};
use serde::{Deserialize, Serialize};

use crate::counter::Stores;

/// Each command is the version that it requires. Each version hashes the state differently.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Build<const VERSION: u32> {
    versions: HashMap<u64, HashSet<u32>>,
}

impl<const V: u32> InMemoryStateMachine for Build<V> {
    type Command = u32;
    type Reply = usize;

    const VERSION: u32 = V;

    fn required_version(command: &u32) -> u32 {
        *command
    }

    fn apply(&mut self, _: u32, context: Context) -> usize {
        self.versions.insert(context.index.0, (0..10 * context.version).collect());
        self.versions.len()
    }

    fn fingerprint(&self) -> Result<u64, BoxError> {
        Ok(self.hash_state()? ^ u64::from(V))
    }
}

async fn start<const V: u32>(stores: &Stores, id: u64) -> Node<Build<V>> {
    stores.start(id, Build::default()).await.unwrap()
}

async fn a_new_command_waits_for_all_members_and_halts_an_earlier_build(engine: EngineFactory) {
    let stores = Stores::new(engine);
    let (one, two, old) = tokio::join!(start::<2>(&stores, 1), start::<2>(&stores, 2), start::<1>(&stores, 3));
    for count in 1..=20 {
        assert_eq!(old.propose(1).await, Ok(count));
    }
    // Meanwhile the nodes hash their states, and report them more than five times.
    tokio::time::sleep(Duration::from_secs(5)).await;
    let too_early = Err(RequestError::Rejected(Rejection::VersionNotReached { required: 2, current: 1 }));
    assert_eq!((one.propose(2).await, one.version()), (too_early, 1));

    old.shutdown().await.unwrap();
    let three = start::<2>(&stores, 3).await;
    one.wait_for_version(2).await.unwrap();
    three.shutdown().await.unwrap();
    assert_eq!(one.propose(2).await, Ok(21));

    let old = start::<1>(&stores, 3).await;
    let halted = old.stopped().await.unwrap_err();
    assert!(matches!(halted.machine_error(), Some(MachineError::TooNew { required: 2, supported: 1, .. })), "{halted}");
    assert_eq!(old.read_stale(|build| build.versions.len()).await, Ok(20));
    assert!(old.read(|_| ()).await.unwrap_err().to_string().contains("upgrade this node"));
    assert_eq!((two.propose(2).await, two.version()), (Ok(22), 2));
    assert_eq!(start::<2>(&stores, 3).await.propose(2).await, Ok(23));
}

with_each_engine!(a_new_command_waits_for_all_members_and_halts_an_earlier_build);
