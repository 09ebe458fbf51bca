//! Damages one file of a stopped node's tables. The log is never damaged, because a node cannot repair it.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use consensus_api::SeededRandom;

/// Removes, halves or changes a file of the tables in `data_dir`, and describes the damage. The seed selects the file
/// and the damage. The file is changed in place, so the snapshots that share it are damaged too.
pub(crate) fn damage_table_file(data_dir: &Path, seed: u64) -> io::Result<String> {
    let (files, mut random) = (table_files(data_dir)?, SeededRandom::new(seed));
    let chosen = files.get(random.below(files.len() as u64) as usize);
    let path = chosen.ok_or_else(|| io::Error::other(format!("{} has no table file", data_dir.display())))?;
    let file = File::options().read(true).write(true).open(path)?;
    let damage = match random.below(3) {
        0 => fs::remove_file(path).map(|()| "is removed"),
        1 => file.set_len(file.metadata()?.len() / 2).map(|()| "is cut short"),
        _ => flip_first_bit(&file).map(|()| "has a flipped bit"),
    }?;
    Ok(format!("{} {damage}", path.display()))
}

/// Flips a bit in the first byte, which every reader of the file's records checks. Damage elsewhere, for example in a
/// filter, could stay unnoticed until another node is damaged too.
fn flip_first_bit(file: &File) -> io::Result<()> {
    let mut byte = [0_u8];
    file.read_exact_at(&mut byte, 0)?;
    file.write_all_at(&[byte[0] ^ 0x10], 0)
}

/// Returns the files of the newest tables that hold data or list other files.
fn table_files(data_dir: &Path) -> io::Result<Vec<PathBuf>> {
    let is_tables = |name: &str| name == "tables" || name.starts_with("tables-0");
    let Some(tables) = sorted_paths(data_dir, is_tables)?.pop() else { return Ok(Vec::new()) };
    let is_used = |name: &str| {
        name == "CURRENT" || name.starts_with("MANIFEST-") || name.ends_with(".sst") || name.ends_with(".blob")
    };
    let mut files = sorted_paths(&tables, is_used)?;
    // A kill may leave an empty file behind.
    files.retain(|path| fs::metadata(path).is_ok_and(|found| found.len() > 0));
    Ok(files)
}

fn sorted_paths(directory: &Path, is_wanted: impl Fn(&str) -> bool) -> io::Result<Vec<PathBuf>> {
    let mut paths = Vec::new();
    for item in fs::read_dir(directory)? {
        let item = item?;
        if is_wanted(&item.file_name().to_string_lossy()) {
            paths.push(item.path());
        }
    }
    paths.sort();
    Ok(paths)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::collections::BTreeSet;

    use tempfile::TempDir;

    use super::*;

    #[test]
    fn one_file_of_the_newest_tables_is_damaged_in_any_way_and_never_the_log() {
        const USED: [&str; 2] = ["tables-000002/000007.sst", "tables-000002/CURRENT"];
        const OTHERS: [&str; 4] = ["log/000004.sst", "log/CURRENT", "tables/CURRENT", "tables-000002/LOG"];
        let mut seen = BTreeSet::new();
        for seed in 0..60 {
            let data_dir = TempDir::new().unwrap();
            for name in USED.iter().chain(&OTHERS) {
                let path = data_dir.path().join(name);
                fs::create_dir_all(path.parent().unwrap()).unwrap();
                fs::write(path, "abcd").unwrap();
            }
            damage_table_file(data_dir.path(), seed).unwrap();
            let read = |name: &'static str| (name, fs::read_to_string(data_dir.path().join(name)).ok());
            let mut changed: Vec<(&str, Option<String>)> = USED.into_iter().chain(OTHERS).map(read).collect();
            changed.retain(|(_, content)| content.as_deref() != Some("abcd"));
            assert_eq!(changed.len(), 1, "seed {seed}: {changed:?}");
            seen.extend(changed);
        }
        let contents = [None, Some("ab"), Some("qbcd")];
        let expected = USED.into_iter().flat_map(|name| contents.map(|content| (name, content.map(str::to_owned))));
        assert_eq!(seen, expected.collect::<BTreeSet<_>>());
    }
}
