//! The identity of a data directory: its node, first engine and cluster.
//!
//! The identity is stored in the log's database, so the two change atomically and cannot be separated.

use std::fs::File;
use std::io::Read;
use std::path::Path;

use consensus_api::{Data, NodeId, StoreId, StoreIdent, StoreOwner, codec};

use crate::error::StorageError;
use crate::record::decode;

/// The data format that this build writes. It covers everything in the directory, including the state machine's
/// encoding.
pub const FORMAT: u32 = 19;
/// The oldest format that this build reads. Opening a store for writing first stores its identity again, with
/// [`FORMAT`] and a sync, so a build that knows only the older format never sees newer data.
const FORMAT_MIN: u32 = 18;

/// Returns whether a move to a new cluster has begun but not finished. To continue the move, open the store as
/// `ident.owner`.
pub fn is_between_clusters(ident: &StoreIdent) -> bool {
    ident.owner.node == NodeId::NONE
}

/// Checks that the directory belongs to this node and engine.
pub(crate) fn check_owner(ident: &StoreIdent, path: &Path, expected: StoreOwner) -> Result<(), StorageError> {
    let (path, found) = (path.to_owned(), ident.owner);
    if is_between_clusters(ident) && found != expected {
        return Err(StorageError::RecoveryInterrupted { path });
    }
    if found.node != expected.node {
        return Err(StorageError::OtherNode { path, found: found.node, expected: expected.node });
    }
    if found.engine != expected.engine {
        return Err(StorageError::OtherEngine { path, found: found.engine, expected: expected.engine });
    }
    Ok(())
}

/// Encodes the identity for storage. The format number is kept outside the encoded identity, so that a build that
/// cannot read the identity can still report the format.
pub(crate) fn to_stored(ident: &StoreIdent, users_version: u32) -> Result<(u32, Data), StorageError> {
    let bytes = codec::encode(&(ident, users_version));
    let bytes = bytes.map_err(|source| StorageError::NotEncodable { what: "the identity".into(), source })?;
    Ok((FORMAT, Data(bytes)))
}

pub(crate) fn from_stored(path: &Path, bytes: &[u8]) -> Result<StoreIdent, StorageError> {
    Ok(with_users(path, bytes)?.0)
}

/// Decodes the stored identity, and the version of the users. Format 18 has a flag in its place, whose encoding is that
/// of version 0 or 1.
pub(crate) fn with_users(path: &Path, bytes: &[u8]) -> Result<(StoreIdent, u32), StorageError> {
    let (found, ident): (u32, Data) = decode("the identity", bytes)?;
    if !(FORMAT_MIN..=FORMAT).contains(&found) {
        return Err(StorageError::OtherFormat { path: path.to_owned(), found, expected: FORMAT });
    }
    decode("the identity", &ident.0)
}

/// Generates a store id from the system's random source and its clock.
pub(crate) fn random_store_id() -> Result<StoreId, StorageError> {
    const SOURCE: &str = "/dev/urandom";
    let mut bytes = [0; 16];
    let read = File::open(SOURCE).and_then(|mut source| source.read_exact(&mut bytes));
    read.map_err(StorageError::io("read random bytes from", SOURCE))?;
    let unix_us = std::time::UNIX_EPOCH.elapsed().unwrap_or_default().as_micros();
    Ok(StoreId::with_time(u128::from_be_bytes(bytes), unix_us.try_into().unwrap_or(0)))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn a_directory_of_an_unknown_format_is_refused_without_a_write_to_its_log() {
        use crate::database::{Database, Durability};
        use crate::{MEMORY_BYTES_DEFAULT, RocksStore, StoreOptions, directory, record};

        let (root, old) = (tempfile::tempdir().unwrap(), FORMAT_MIN - 1);
        let log = root.path().join(directory::LOG);
        let database = Database::open(&log, (true, MEMORY_BYTES_DEFAULT), 0).unwrap();
        let stored = (old, Data::from("unreadable"));
        database.commit(0, None, Durability::Synced, |batch| batch.put(record::IDENT_KEY, &stored)).unwrap();
        drop(database);
        let files = || -> std::collections::BTreeMap<_, _> {
            let files = [&log, &log.join("archive")].map(|directory| std::fs::read_dir(directory).unwrap());
            let paths = files.into_iter().flatten().map(|file| file.unwrap().path()).filter(|path| path.is_file());
            paths.map(|path| (path.clone(), std::fs::read(path).unwrap())).collect()
        };
        let before = files();

        let owner = StoreOwner::new(NodeId(1), consensus_api::EngineName::new("any"));
        let memory_bytes = MEMORY_BYTES_DEFAULT;
        let options = StoreOptions { sync: true, tables: &[], applied: |_| Ok(Default::default()), memory_bytes };
        let error = RocksStore::open(root.path(), owner, options).err().unwrap();
        assert!(matches!(error, StorageError::OtherFormat { found, .. } if found == FORMAT_MIN - 1), "{error}");
        assert!(error.to_string().contains("kv-service import"), "{error}");
        let inspected = crate::inspect(root.path(), &[], |_| Ok(Default::default()));
        assert!(matches!(inspected, Err(StorageError::OtherFormat { .. })), "another format is not damage");
        assert!(files() == before, "the log has changed");
    }

    #[test]
    fn the_previous_format_is_raised_by_an_open_but_not_by_an_inspection() {
        use consensus_api::Store;

        use crate::database::Durability;
        use crate::preflight::{self, ReadOnlyLog};
        use crate::record::IDENT_KEY;
        use crate::{MEMORY_BYTES_DEFAULT, RocksStore, StoreOptions};

        let (root, memory_bytes) = (tempfile::tempdir().unwrap(), MEMORY_BYTES_DEFAULT);
        let owner = StoreOwner::new(NodeId(1), consensus_api::EngineName::new("any"));
        let options = StoreOptions { sync: false, tables: &[], applied: |_| Ok(Default::default()), memory_bytes };
        let store = RocksStore::open(root.path(), owner, options).unwrap();
        let old = (FORMAT_MIN, Data(codec::encode(&(store.ident(), true)).unwrap()));
        store.log().database().commit(0, None, Durability::Synced, |batch| batch.put(IDENT_KEY, &old)).unwrap();
        drop(store);
        let stored_format = || {
            let log = ReadOnlyLog::open(root.path()).unwrap().unwrap();
            preflight::get(&log.db, IDENT_KEY, |bytes| decode::<(u32, Data)>("", bytes)).unwrap().unwrap().0
        };

        assert_eq!(crate::inspect(root.path(), &[], |_| Ok(Default::default())).unwrap().damage, [""; 0]);
        assert_eq!(stored_format(), FORMAT_MIN);
        let store = RocksStore::open(root.path(), owner, options).unwrap();
        assert_eq!((store.users_version(), store.counts().log.syncs), (1, 1));
        assert_eq!(stored_format(), FORMAT);
    }

    #[test]
    fn another_format_is_rejected_with_both_format_numbers() {
        let stored = codec::encode(&(FORMAT + 1, Data::from("unreadable"))).unwrap();
        let error = from_stored(Path::new("d"), &stored).unwrap_err();
        assert!(
            matches!(error, StorageError::OtherFormat { found, expected: FORMAT, .. } if found == FORMAT + 1),
            "{error}"
        );
    }
}
