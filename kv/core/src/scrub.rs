//! Runs a pass of the [scrub](replica::scrub) on an admin's request. Damage to the tables or the log stops the node.

use std::sync::Arc;

use kv_api::protocol::VerifyReply;
use replica::scrub::{Scrub, ScrubReport, run_pass};
use tokio::sync::Mutex;

use crate::backend::Backend;
use crate::error::Error;

/// Runs the scrub of a node.
pub struct Scrubber {
    backend: Arc<Backend>,
    /// `None` for a store in memory.
    store: Option<Arc<dyn Scrub>>,
    /// Locked during a requested pass.
    verifying: Mutex<()>,
}

impl Scrubber {
    pub(crate) fn new(backend: Arc<Backend>, store: Option<Arc<dyn Scrub>>) -> Scrubber {
        Scrubber { backend, store, verifying: Mutex::new(()) }
    }

    /// Reads all of this node's data now, without a rate limit, and reports the damage. The caller checks the admin
    /// role first.
    ///
    /// # Errors
    /// [`Error::Busy`] if another request is in progress. The code is `Internal` after an I/O error.
    pub async fn verify(&self) -> Result<VerifyReply, Error> {
        let busy = |_| Error::Busy("this node is verifying its data for another request; retry later");
        let _verifying = self.verifying.try_lock().map_err(busy)?;
        let ScrubReport { checked_bytes, mut damaged_snapshots, damage } = match &self.store {
            Some(store) => run_pass(&**store, None).await.map_err(Error::internal)?,
            None => ScrubReport::default(),
        };
        if let Some(damage) = damage {
            self.backend.failure.send_replace(Some(damage.clone()));
            damaged_snapshots.push(damage);
        }
        Ok(VerifyReply { node_id: self.backend.node().0, checked_bytes, damage: damaged_snapshots })
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use consensus_api::ScrubStep;
    use replica::scrub::ScrubPass;

    use super::*;
    use crate::service::Service;
    use crate::testing::FakeLog;

    /// A store whose passes take these steps.
    struct Steps(Vec<ScrubStep>);

    impl Scrub for Steps {
        fn begin(&self) -> ScrubPass {
            let mut steps = self.0.clone().into_iter();
            Box::new(move || Ok(steps.next().unwrap_or(ScrubStep::Done)))
        }

        fn table_damage(&self) -> Option<String> {
            None
        }
    }

    fn service(steps: Vec<ScrubStep>) -> Arc<Service> {
        FakeLog::alone().service_with(|parts| parts.scrub = Some(Arc::new(Steps(steps))))
    }

    #[tokio::test]
    async fn damage_to_the_tables_stops_the_node() {
        let service = service(vec![ScrubStep::Read(1000), ScrubStep::Damaged("bad".into())]);
        assert_eq!(service.scrub().verify().await.unwrap().damage, ["bad"]);
        assert_eq!(*service.failure().borrow(), Some("bad".to_owned()));
    }

    #[tokio::test]
    async fn a_damaged_snapshot_is_reported_and_does_not_stop_the_node() {
        let service = service(vec![ScrubStep::DamagedSnapshot("bad".into()), ScrubStep::Read(1 << 30)]);
        let reply = service.scrub().verify().await.unwrap();
        assert_eq!((reply.checked_bytes, reply.damage), (1 << 30, vec!["bad".to_owned()]));
        assert_eq!(*service.failure().borrow(), None);
    }
}
