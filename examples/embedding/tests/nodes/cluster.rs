//! Nodes within the test's process, with real directories, sockets and certificates.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use quorate::engine::EngineFactory;
use quorate::transport::{Authority, CertificateName};
use quorate::{Builder, Context, InMemoryStateMachine, Node, NodeId, RequestError, Security, StartError};
use tempfile::TempDir;

use crate::common::unique_address;

pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A set of words. Adding a word twice changes nothing, so a command with an unknown outcome can be repeated.
#[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
pub(crate) struct Words(pub(crate) BTreeSet<String>);

impl InMemoryStateMachine for Words {
    type Command = String;
    type Reply = ();

    fn apply(&mut self, word: String, _: Context) {
        self.0.insert(word);
    }
}

impl Words {
    pub(crate) fn text(&self) -> String {
        Vec::from_iter(self.0.iter().cloned()).join(" ")
    }
}

/// Repeats a request while the cluster has no leader.
pub(crate) async fn retry<R>(request: impl AsyncFn() -> Result<R, RequestError>) -> R {
    loop {
        match request().await {
            Ok(result) => return result,
            Err(RequestError::Rejected(_) | RequestError::Unknown { .. }) => tokio::time::sleep(POLL_INTERVAL).await,
            Err(error) => panic!("{error}"),
        }
    }
}

pub(crate) async fn add(node: &Node<Words>, word: &str) {
    retry(async || node.propose(word.into()).await).await;
}

/// Returns the words in alphabetical order, by a linearizable read.
pub(crate) async fn words(node: &Node<Words>) -> String {
    retry(async || node.read(Words::text).await).await
}

pub(crate) async fn until(condition: impl Fn() -> bool) {
    while !condition() {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// The directories, addresses and certificates of a cluster.
pub(crate) struct Cluster {
    pub(crate) engine: EngineFactory,
    pub(crate) founders: Vec<(NodeId, String)>,
    root: TempDir,
    authority: Authority,
}

impl Cluster {
    pub(crate) fn new(engine: EngineFactory, founders: u64) -> Cluster {
        let founders = (1..=founders).map(|id| (NodeId(id), unique_address())).collect();
        let authority = Authority::generate("test", 1).unwrap();
        Cluster { engine, founders, root: tempfile::tempdir().unwrap(), authority }
    }

    pub(crate) fn directory(&self, id: u64) -> PathBuf {
        self.root.path().join(format!("node-{id}"))
    }

    pub(crate) fn security(&self, id: u64) -> Security {
        let directory = self.root.path().join(format!("tls-{id}"));
        self.authority.write_node(&directory, &CertificateName::node(NodeId(id), "test").unwrap(), 1).unwrap();
        Security::Certificates(directory)
    }

    /// Returns a builder without addresses.
    pub(crate) fn builder(&self, id: u64) -> Builder {
        Builder::new(NodeId(id), self.engine, self.security(id))
    }

    /// Starts or restarts a founder.
    pub(crate) async fn start(&self, id: u64) -> Result<Node<Words>, StartError> {
        self.builder(id).peers(self.founders.clone()).start(self.directory(id), Words::default()).await
    }

    pub(crate) async fn start_three(&self) -> [Node<Words>; 3] {
        tokio::try_join!(self.start(1), self.start(2), self.start(3)).unwrap().into()
    }

    /// Joins a node through `member`. Both messages travel as text.
    pub(crate) async fn join(
        &self,
        builder: Builder,
        id: u64,
        member: &Node<Words>,
    ) -> Result<Node<Words>, StartError> {
        words(member).await;
        let joining = builder.listen(unique_address()).join(self.directory(id), Words::default(), async |request| {
            let ticket = member.add_learner(&request.to_string().parse()?).await?;
            Ok(ticket.to_string().parse()?)
        });
        joining.await
    }
}
