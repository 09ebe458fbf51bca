//! The file format of backups: the header, the manifest, the files and the trailer for `etcdctl`. RocksDB is not given
//! the files.

use std::io::Cursor;
use std::path::Path;

use consensus_api::{ClusterId, LogId, LogTime, Membership, SnapshotFile, SnapshotManifest, codec};
use etcd_api::bytes_before_trailer;
use sha2::{Digest, Sha256};
use storage_rocks::check_export;

use crate::encoding::{DECODING_BYTES_MAX, SEPARATOR, decode, parts, payload_of, values};
use crate::{Format, Target};

const MAGIC: &[u8] = b"quorate\0";
const VERSION: u32 = 8;

/// Checks files that claim to be backups.
pub static BACKUP: Target = Target {
    name: "backup",
    formats: &[
        Format { run: check_file, seeds: files, memory_bytes_max: DECODING_BYTES_MAX },
        Format { run: check_parts, seeds: inputs_in_parts, memory_bytes_max: DECODING_BYTES_MAX },
    ],
};

/// Asserts that an accepted backup names no path, and is rejected once its end is truncated, extended or changed.
fn check_file(file: &[u8]) -> bool {
    if let Ok(Some(backup_bytes)) = bytes_before_trailer(&mut Cursor::new(file), file.len() as u64) {
        assert!(backup_bytes < file.len() as u64, "the backup is longer than its file");
    }
    let Ok(manifest) = check_export(file) else { return false };
    for name in manifest.files.iter().map(|file| file.name.as_str()) {
        assert!(Path::new(name).file_name().is_some_and(|last| last == name), "the path {name:?} is accepted");
    }
    let (last, start) = file.split_last().unwrap();
    for end in [vec![], vec![*last, 0], vec![*last ^ 1]] {
        assert!(check_export(&[start, &end[..]].concat()[..]).is_err(), "the end {end:?} is accepted");
    }
    true
}

fn check_parts(input: &[u8]) -> bool {
    assemble(input).is_some_and(|file| check_file(&file))
}

/// Builds a backup from the payload of a manifest and the contents of its files. It corrects the lengths, the checksums
/// and the id, as an attacker would.
fn assemble(input: &[u8]) -> Option<Vec<u8>> {
    let parts = parts(input);
    let (payload, contents) = parts.split_first()?;
    let mut manifest = decode::<SnapshotManifest>(payload)?;
    for (file, content) in manifest.files.iter_mut().zip(contents) {
        file.bytes = content.len() as u64;
        file.checksum = Sha256::digest(content).into();
    }
    manifest.id = manifest.hash().unwrap();
    let encoded = codec::encode(&(Some(ClusterId(7)), manifest)).unwrap();
    let length = u32::try_from(encoded.len()).unwrap().to_le_bytes();
    Some([MAGIC, &VERSION.to_le_bytes()[..], &length[..], &encoded[..], &contents.concat()[..]].concat())
}

fn inputs_in_parts() -> Vec<Vec<u8>> {
    let input_with = |membership: Membership| {
        let file = |name: &str| SnapshotFile { name: name.to_owned(), bytes: 0, checksum: [0; 32] };
        let files = vec![file("000012.sst"), file("CURRENT")];
        let manifest = SnapshotManifest::new(LogId::default(), LogTime::default(), membership, files).unwrap();
        [payload_of(&manifest), b"a table".to_vec(), b"a name".to_vec()].join(SEPARATOR)
    };
    values::<Membership>().into_iter().take(8).map(input_with).collect()
}

fn files() -> Vec<Vec<u8>> {
    inputs_in_parts().iter().filter_map(|input| assemble(input)).collect()
}
