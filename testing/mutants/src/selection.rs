//! Finds the changed files with git.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;

/// Returns the files that differ from the upstream branch, or else from the parent commit. Empty without git.
pub(crate) fn changed_files(root: &Path) -> BTreeSet<String> {
    let git = |arguments: &[&str]| {
        let output = Command::new("git").args(arguments).current_dir(root).output().ok()?;
        output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
    };
    let base =
        git(&["merge-base", "HEAD", "@{upstream}"]).filter(|base| Some(base) != git(&["rev-parse", "HEAD"]).as_ref());
    let base = base.unwrap_or_else(|| "HEAD^".to_owned());
    let files = git(&["diff", "--name-only", "--relative", &base]).unwrap_or_default();
    files.lines().map(str::to_owned).collect()
}
