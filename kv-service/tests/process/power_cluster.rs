//! Clusters whose nodes can lose power or run out of disk space.

use std::collections::BTreeMap;
use std::ops::{Deref, DerefMut};
use std::path::Path;

use power_loss::{Disk, Loss, UnsyncedData, library_beside};

use crate::cli::PROGRAM;
use crate::harness::Cluster;

pub struct PowerCluster {
    cluster: Cluster,
    pub disks: BTreeMap<u64, Disk>,
}

impl Deref for PowerCluster {
    type Target = Cluster;

    fn deref(&self) -> &Cluster {
        &self.cluster
    }
}

impl DerefMut for PowerCluster {
    fn deref_mut(&mut self) -> &mut Cluster {
        &mut self.cluster
    }
}

impl PowerCluster {
    pub async fn start(engine: &'static str, count: u64, flags: &[&str]) -> PowerCluster {
        let mut cluster = PowerCluster::new(engine, count, flags);
        cluster.start_all().await;
        cluster
    }

    /// Creates a cluster whose nodes are stopped.
    pub fn new(engine: &'static str, count: u64, flags: &[&str]) -> PowerCluster {
        let library = library_beside(Path::new(PROGRAM)).unwrap_or_else(|error| panic!("{error}"));
        let mut cluster = Cluster::new(engine, count, flags);
        let mut disks = BTreeMap::new();
        for id in 1..=count {
            let disk = Disk::new(&cluster.directory.path().join(format!("disk{id}"))).unwrap();
            cluster.node(id).place_on_disk(disk.root(), disk.environment(&library));
            disks.insert(id, disk);
        }
        PowerCluster { cluster, disks }
    }

    /// Removes the unsynced data of a stopped node.
    pub fn lose_power(&self, id: u64, unsynced: UnsyncedData) -> Loss {
        let loss = self.disks[&id].lose_power(unsynced).unwrap();
        println!("{} node {id}, {unsynced:?}: {loss:?}", self.engine);
        loss
    }

    /// Kills all nodes and removes their unsynced data; returns the number of lost bytes.
    pub fn lose_power_everywhere(&mut self, unsynced: impl Fn(u64) -> UnsyncedData) -> u64 {
        self.kill_all();
        self.disks.keys().map(|id| self.lose_power(*id, unsynced(*id)).bytes).sum()
    }
}
