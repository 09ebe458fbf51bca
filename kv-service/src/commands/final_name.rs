//! Gives a complete file its final name without replacing another file.
//!
//! A hard link fails if the name exists, whereas a rename replaces the other file. So a rename is used only where a
//! link is not possible, as on exFAT and on some network file systems.

use std::path::Path;
use std::{fs, io};

/// Makes `partial` available as `file`. The name `partial` may remain. Without hard links, a file that another process
/// creates between the check and the rename is replaced.
///
/// # Errors
/// Fails with [`io::ErrorKind::AlreadyExists`] if `file` exists.
pub(super) fn link_or_rename(partial: &Path, file: &Path) -> io::Result<()> {
    rename_unless_linked(fs::hard_link(partial, file), partial, file)
}

fn rename_unless_linked(linked: io::Result<()>, partial: &Path, file: &Path) -> io::Result<()> {
    // File systems report their lack of hard links with different errors, so every error leads to the rename.
    linked.or_else(|_| match fs::symlink_metadata(file) {
        Ok(_) => Err(io::Error::from(io::ErrorKind::AlreadyExists)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => fs::rename(partial, file),
        Err(error) => Err(error),
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn without_hard_links_the_file_is_renamed_but_replaces_nothing() {
        let dir = tempfile::TempDir::new().unwrap();
        let (partial, file) = (dir.path().join("partial"), dir.path().join("file"));
        let save = |contents: &str| {
            fs::write(&partial, contents).unwrap();
            rename_unless_linked(Err(io::Error::from(io::ErrorKind::PermissionDenied)), &partial, &file)
        };
        save("first").unwrap();
        assert_eq!(save("second").unwrap_err().kind(), io::ErrorKind::AlreadyExists);
        assert_eq!(fs::read_to_string(&file).unwrap(), "first");
    }
}
