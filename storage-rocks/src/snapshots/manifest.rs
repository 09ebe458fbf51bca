//! The manifest of a snapshot: validation, storage, and checks of the files that it names.
//!
//! A manifest may come from an untrusted source. Nothing in it is used before [`check`] has accepted it. Its file names
//! are restricted, so that none can be a path.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use consensus_api::codec::CodecError;
use consensus_api::{AppliedState, Data, LogId, LogTime, Membership, SnapshotFile, SnapshotId, SnapshotManifest};

use super::checksum::{self, Algorithm, Checksum};
use crate::error::StorageError;
use crate::files;
use crate::record::{decode, encode};

/// The file name of the manifest. No other file may have this name or the manifest's temporary name.
pub(crate) const MANIFEST_FILE: &str = "manifest";
const NEXT_MANIFEST_FILE: &str = "manifest.new";
const FORMAT: u32 = 2;
/// The format of a manifest with XXH3 checksums. Version 0.1 deletes such a snapshot, and takes another when it needs one.
/// If it could read the manifest, it would take the files for damaged, and with them the tables that share them.
const XXH3_FORMAT: u32 = 3;
const NAME_BYTES_MAX: usize = 128;
const FILES_MAX: usize = 1 << 20;

pub(crate) fn new(
    position: LogId,
    log_time: LogTime,
    membership: Membership,
    files: Vec<SnapshotFile>,
) -> Result<SnapshotManifest, StorageError> {
    let manifest = SnapshotManifest::new(position, log_time, membership, files).map_err(not_encodable)?;
    check(&manifest)?;
    Ok(manifest)
}

pub(crate) fn not_encodable(source: CodecError) -> StorageError {
    StorageError::NotEncodable { what: "the manifest of a snapshot".into(), source }
}

/// Checks a manifest: its id must be its hash, and its file names must be valid.
pub(crate) fn check(manifest: &SnapshotManifest) -> Result<(), StorageError> {
    let reject = |what: String| Err(StorageError::BadManifest { id: manifest.id, what });
    if manifest.files.len() > FILES_MAX {
        return reject(format!("it has {} files, but at most {FILES_MAX} are allowed", manifest.files.len()));
    }
    let mut names = BTreeSet::new();
    let mut bytes: u64 = 0;
    for file in &manifest.files {
        if !is_valid_name(&file.name) {
            return reject(format!("{:?} is not a valid file name", file.name));
        }
        if !names.insert(&file.name) {
            return reject(format!("it names {:?} twice", file.name));
        }
        match bytes.checked_add(file.bytes) {
            Some(sum) => bytes = sum,
            None => return reject("the total length of its files overflows".into()),
        }
    }
    if manifest.hash().map_err(not_encodable)? != manifest.id {
        return reject("its id is not the hash of its content".into());
    }
    Ok(())
}

/// Returns whether `name` is a valid file name that cannot be a path.
fn is_valid_name(name: &str) -> bool {
    let allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'_' | b'-');
    let taken = [MANIFEST_FILE, NEXT_MANIFEST_FILE].iter().any(|taken| name.eq_ignore_ascii_case(taken));
    !name.is_empty()
        && name.len() <= NAME_BYTES_MAX
        && name.bytes().all(allowed)
        && !name.starts_with('.')
        && !name.contains("..")
        && !taken
}

/// Writes the manifest durably next to its files.
pub(crate) fn save(directory: &Path, manifest: &SnapshotManifest) -> Result<(), StorageError> {
    let what = || format!("the manifest of snapshot {}", manifest.id);
    let mut bytes = Vec::new();
    encode(what, manifest, &mut bytes)?;
    let format = if checksum::is_portable(&manifest.files) { FORMAT } else { XXH3_FORMAT };
    encode(what, &(format, Data(std::mem::take(&mut bytes).into())), &mut bytes)?;
    files::replace(&directory.join(MANIFEST_FILE), &bytes)
}

pub(crate) fn load(directory: &Path) -> Result<SnapshotManifest, StorageError> {
    let path = directory.join(MANIFEST_FILE);
    let bytes = fs::read(&path).map_err(StorageError::io("read", &path))?;
    let what = path.display().to_string();
    let (found, manifest): (u32, Data) = decode(&what, &bytes)?;
    if found != FORMAT && found != XXH3_FORMAT {
        return Err(StorageError::OtherFormat { path, found, expected: FORMAT });
    }
    let manifest = decode(&what, &manifest.0)?;
    check(&manifest)?;
    Ok(manifest)
}

/// Syncs and lists the files of a checkpoint, sorted by name. If a file is a hard link to a file of `known`, its
/// checksum is reused. This saves time, and keeps a new checksum from hiding damage that has occurred since. The other
/// files get a checksum by `algorithm`.
pub(crate) fn list_files(
    directory: &Path,
    known: Option<(&Path, &SnapshotManifest)>,
    algorithm: Algorithm,
) -> Result<Vec<SnapshotFile>, StorageError> {
    let mut files = Vec::new();
    for item in fs::read_dir(directory).map_err(StorageError::io("list", directory))? {
        let path = item.map_err(StorageError::io("list", directory))?.path();
        let name = path.file_name().map(|name| name.to_string_lossy().into_owned()).unwrap_or_default();
        files::sync_file(&path)?;
        let bytes = fs::metadata(&path).map_err(StorageError::io("read the length of", &path))?.len();
        let checksum = match known.and_then(|known| known_checksum(known, &name, &path)) {
            Some(checksum) => checksum,
            None => hash(&path, algorithm)?,
        };
        files.push(SnapshotFile { name, bytes, checksum });
    }
    files.sort_by(|one, other| one.name.cmp(&other.name));
    Ok(files)
}

fn known_checksum((directory, manifest): (&Path, &SnapshotManifest), name: &str, path: &Path) -> Option<Checksum> {
    let file = manifest.files.iter().find(|file| file.name == name)?;
    let (known, found) = (fs::metadata(directory.join(name)).ok()?, fs::metadata(path).ok()?);
    ((known.dev(), known.ino(), file.bytes) == (found.dev(), found.ino(), found.len())).then_some(file.checksum)
}

/// Checks the applied state of a snapshot's tables against its manifest.
pub(crate) fn check_applied(manifest: &SnapshotManifest, found: &AppliedState) -> Result<(), String> {
    let expected = (manifest.position, manifest.log_time, Some(&manifest.membership));
    if (found.position, found.log_time, found.membership.as_ref().map(|found| &*found.latest)) != expected {
        return Err(format!(
            "its tables have applied entry {}, which is not what its manifest says",
            found.position.index
        ));
    }
    Ok(())
}

pub(crate) fn check_file(directory: &Path, id: SnapshotId, file: &SnapshotFile) -> Result<(), StorageError> {
    check_length(directory, id, file)?;
    check_checksum(id, file, hash(&directory.join(&file.name), Algorithm::of(file))?)
}

pub(crate) fn check_checksum(id: SnapshotId, file: &SnapshotFile, found: Checksum) -> Result<(), StorageError> {
    if found != file.checksum {
        return Err(damaged_file(id, &file.name, "does not match its checksum"));
    }
    Ok(())
}

pub(crate) fn check_length(directory: &Path, id: SnapshotId, file: &SnapshotFile) -> Result<(), StorageError> {
    let path = directory.join(&file.name);
    match fs::metadata(&path) {
        Ok(found) if found.len() == file.bytes => Ok(()),
        Ok(found) => Err(damaged_file(id, &file.name, &format!("has {} bytes instead of {}", found.len(), file.bytes))),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Err(damaged_file(id, &file.name, "is missing")),
        Err(error) => Err(StorageError::io("read the length of", path)(error)),
    }
}

pub(crate) fn damaged_file(id: SnapshotId, file: &str, what: &str) -> StorageError {
    StorageError::DamagedSnapshot { id, what: format!("its file {file} {what}") }
}

fn hash(path: &Path, algorithm: Algorithm) -> Result<Checksum, StorageError> {
    checksum::of_file(path, [algorithm]).map(|[checksum]| checksum).map_err(StorageError::io("read", path))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::expect_used)]

    use super::*;

    fn with_files(names: &[&str]) -> Result<SnapshotManifest, StorageError> {
        let file = |name: &&str| SnapshotFile { name: (*name).into(), bytes: 1, checksum: [0; 32] };
        new(LogId::default(), LogTime::default(), Membership::default(), names.iter().map(file).collect())
    }

    #[test]
    fn names_that_could_be_paths_are_rejected() {
        with_files(&["000012.sst", "MANIFEST-000005", "CURRENT", "OPTIONS-000007"]).unwrap();
        let long = "x".repeat(NAME_BYTES_MAX + 1);
        let paths =
            ["", ".", "..", "a/b", "/etc/passwd", "..\\x", "a\0b", "x..y", ".hidden", "manifest", "Manifest", "ä"];
        for name in paths.into_iter().chain([long.as_str()]) {
            assert!(matches!(with_files(&[name]), Err(StorageError::BadManifest { .. })), "{name:?} was accepted");
        }
        assert!(matches!(with_files(&["a", "a"]), Err(StorageError::BadManifest { .. })));
    }

    #[test]
    fn a_changed_manifest_does_not_match_its_id() {
        let manifest = with_files(&["a"]).unwrap();
        let mut longer = manifest.clone();
        longer.files[0].bytes += 1;
        assert!(matches!(check(&longer), Err(StorageError::BadManifest { .. })));
        let mut endless = manifest;
        endless.files.push(SnapshotFile { name: "b".into(), bytes: u64::MAX, checksum: [0; 32] });
        assert!(matches!(check(&endless), Err(StorageError::BadManifest { .. })));
    }
}
