//! The keys on which a feature works.

use compare::BoxError;
use etcd_proto::RangeRequest;
use etcd_proto::kv_client::KvClient;
use etcd_proto::range_request::{SortOrder, SortTarget};
use local_cluster::etcd::channel;
use rand::seq::SliceRandom;

use crate::measure::cluster::Cluster;
use crate::measure::ranges;

/// A number of keys with one prefix, which ends with a slash.
pub(super) struct Keys {
    pub prefix: String,
    pub count: u64,
}

/// Returns the first key after all keys with a prefix that ends with a slash.
pub(super) fn end_of(prefix: &str) -> String {
    format!("{}0", prefix.trim_end_matches('/'))
}

impl Keys {
    /// Returns this many keys, which are written unless an earlier case has done that.
    pub(super) async fn stored(cluster: &Cluster<'_>, count: u64) -> Result<Keys, BoxError> {
        let keys = Keys { prefix: format!("/stored/{count}/"), count };
        if keys.count_at(cluster, cluster.leader).await? < count {
            keys.write(cluster, 0).await?;
        }
        Ok(keys)
    }

    /// Writes this many keys under a new prefix, with a lease unless `lease` is zero.
    pub(super) async fn new(cluster: &Cluster<'_>, count: u64, lease: i64) -> Result<Keys, BoxError> {
        let keys = Keys { prefix: format!("/new/{:x}/", rand::random::<u64>()), count };
        keys.write(cluster, lease).await?;
        Ok(keys)
    }

    async fn write(&self, cluster: &Cluster<'_>, lease: i64) -> Result<(), BoxError> {
        let mut keys = Vec::from_iter(self.first(self.count));
        keys.shuffle(&mut rand::rng());
        ranges::write(cluster, &keys, lease).await
    }

    /// Returns the key with this number. After the last key, the numbers begin again.
    pub(super) fn key(&self, number: u64) -> String {
        format!("{}{:08}", self.prefix, number % self.count)
    }

    pub(super) fn first(&self, count: u64) -> impl Iterator<Item = String> {
        (0..count).map(|number| self.key(number))
    }

    /// Returns the request that reads all keys.
    pub(super) fn range(&self) -> RangeRequest {
        RangeRequest { key: self.prefix.clone().into(), range_end: end_of(&self.prefix).into(), ..Default::default() }
    }

    /// Returns the number of the keys that exist, according to a linearizable read at this node.
    pub(super) async fn count_at(&self, cluster: &Cluster<'_>, id: u64) -> Result<u64, BoxError> {
        let (channel, origin) = channel(cluster.nodes[&id].etcd);
        let request = RangeRequest { count_only: true, ..self.range() };
        Ok(KvClient::with_origin(channel, origin).range(request).await?.into_inner().count as u64)
    }

    /// Returns the revision at which the first of the keys was written.
    pub(super) async fn first_revision(&self, cluster: &Cluster<'_>) -> Result<u64, BoxError> {
        let (sort_order, sort_target) = (SortOrder::Ascend.into(), SortTarget::Create.into());
        let request = RangeRequest { limit: 1, keys_only: true, sort_order, sort_target, ..self.range() };
        let oldest = ranges::connect(cluster).range(request).await?.into_inner().kvs.pop();
        Ok(oldest.ok_or("the keys are missing")?.create_revision as u64)
    }
}
