//! Copies the workspace with all mutants compiled in. The environment variable `MUTANT` activates one.
//!
//! ```text
//!   last < own            becomes   (if mutant_is_active("stale-vote") { last <= own } else { last < own })
//!   self.sync()?;         becomes   if mutant_is_active("no-sync") { } else { self.sync()?; }
//! ```
//!
//! So one build serves all mutants. Unchanged files are not rewritten, so that cargo does not compile them again.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::ops::Range;
use std::path::{Path, PathBuf};

use cargo_metadata::Metadata;
use walkdir::WalkDir;

use crate::Result;
use crate::catalogue::{Edit, Mutant};

/// The code that is added to each file that has mutants.
const SWITCH: &str = r#"
fn mutant_is_active(name: &str) -> bool {
    static ACTIVE: std::sync::LazyLock<Option<String>> = std::sync::LazyLock::new(|| std::env::var("MUTANT").ok());
    ACTIVE.as_deref() == Some(name)
}
"#;

/// The target that is added to the manifest of `kv-core`. Its unit tests then have a name of their own, by which cargo
/// can select them from the whole workspace.
const CORE_TESTS: &str = "\n[[test]]\nname = \"core_tests\"\npath = \"src/lib.rs\"\n";

/// Copies the workspace's packages to `copy`, with all mutants.
pub(crate) fn copy_with_mutants(metadata: &Metadata, mutants: &[Mutant], copy: &Path) -> Result<()> {
    let root = metadata.workspace_root.as_std_path();
    let edited = mutated_files(root, mutants)?;
    let mut files: BTreeSet<PathBuf> = ["Cargo.toml", "Cargo.lock"].map(PathBuf::from).into();
    for package in metadata.workspace_packages() {
        let Some(folder) = package.manifest_path.parent() else { continue };
        files.extend(files_below(folder.as_std_path(), root)?);
    }
    for file in &files {
        let content = match edited.get(file) {
            Some(text) => text.clone().into_bytes(),
            None if file == Path::new("Cargo.toml") => manifest(root)?.into_bytes(),
            None if file == Path::new("kv/core/Cargo.toml") => {
                (fs::read_to_string(root.join(file))? + CORE_TESTS).into_bytes()
            }
            None => fs::read(root.join(file))?,
        };
        let target = copy.join(file);
        if fs::read(&target).ok().as_ref() != Some(&content) {
            fs::create_dir_all(target.parent().unwrap_or(copy))?;
            fs::write(target, content)?;
        }
    }
    for stale in files_below(copy, copy)?.difference(&files) {
        let path = copy.join(stale);
        fs::remove_file(&path)?;
        // Cargo would take an empty folder for a crate without a manifest. A folder that has other files stays.
        let _ = path.ancestors().skip(1).try_for_each(fs::remove_dir);
    }
    Ok(())
}

/// Returns the workspace's manifest with another version. Cargo identifies packages by name, version and path within the
/// workspace, and the copy shares the build folder of the original.
fn manifest(root: &Path) -> Result<String> {
    const VERSION: &str = "[workspace.package]\nversion = \"";
    let text = fs::read_to_string(root.join("Cargo.toml"))?;
    let (before, after) = text.split_once(VERSION).ok_or("Cargo.toml: [workspace.package] must begin with version")?;
    let (version, after) = after.split_once('"').ok_or("Cargo.toml: the version has no end")?;
    Ok(format!("{before}{VERSION}{version}+mutants\"{after}"))
}

pub(crate) fn files_below(folder: &Path, root: &Path) -> Result<BTreeSet<PathBuf>> {
    let mut files = BTreeSet::new();
    // `examples/variation` is a workspace of its own, and may have gigabytes of build output.
    for item in WalkDir::new(folder).into_iter().filter_entry(|item| item.file_name() != "target") {
        let item = item?;
        if item.file_type().is_file() {
            files.insert(item.path().strip_prefix(root)?.to_owned());
        }
    }
    Ok(files)
}

/// Returns the files that mutants change, with all edits applied.
pub(crate) fn mutated_files(root: &Path, mutants: &[Mutant]) -> Result<BTreeMap<PathBuf, String>> {
    let mut by_file: BTreeMap<&str, Vec<(&str, &Edit)>> = BTreeMap::new();
    for mutant in mutants {
        for edit in &mutant.edits {
            by_file.entry(&edit.file).or_default().push((&mutant.name, edit));
        }
    }
    let mutated = by_file.into_iter().map(|(file, edits)| -> Result<(PathBuf, String)> {
        let text = fs::read_to_string(root.join(file)).map_err(|error| {
            format!(
                "mutant {}: {file} cannot be read: {error}; correct `file` in testing/mutants/catalogue",
                edits[0].0
            )
        })?;
        Ok((file.into(), mutated(&text, &edits)? + SWITCH))
    });
    mutated.collect()
}

/// An edit and its position in the text.
struct Placed<'a> {
    mutant: &'a str,
    edit: &'a Edit,
    at: Range<usize>,
}

fn mutated(text: &str, edits: &[(&str, &Edit)]) -> Result<String> {
    let mut placed = edits.iter().map(|(mutant, edit)| place(text, mutant, edit)).collect::<Result<Vec<_>>>()?;
    // An edit inside another edit comes after it.
    placed.sort_by_key(|placed| (placed.at.start, std::cmp::Reverse(placed.at.end)));
    render(text, 0..text.len(), &placed)
}

fn place<'a>(text: &str, mutant: &'a str, edit: &'a Edit) -> Result<Placed<'a>> {
    let only = |text: &str, wanted: &str| {
        let mut places = text.match_indices(wanted);
        match (places.next(), places.next()) {
            (Some((start, _)), None) => Ok(start),
            (first, _) => {
                let times = if first.is_none() { "does not occur" } else { "occurs more than once" };
                Err(format!(
                    "mutant {mutant} no longer applies: in {} this text {times}:\n{wanted}\n\
                     Find the code that prevents the bug now, and correct the mutant's edits in testing/mutants/catalogue.",
                    edit.file
                ))
            }
        }
    };
    let start = match &edit.within {
        Some(within) => only(text, within)? + only(within, &edit.from)?,
        None => only(text, &edit.from)?,
    };
    Ok(Placed { mutant, edit, at: start..start + edit.from.len() })
}

/// Returns this part of the text with its edits applied.
fn render(text: &str, part: Range<usize>, mut edits: &[Placed<'_>]) -> Result<String> {
    let mut rendered = String::new();
    let mut next = part.start;
    while let Some((outer, others)) = edits.split_first() {
        let inner = others.iter().take_while(|other| other.at.start < outer.at.end).count();
        let (inner, behind) = others.split_at(inner);
        if let Some(other) = inner.iter().find(|other| other.at.end > outer.at.end) {
            let (one, other, file) = (outer.mutant, other.mutant, &outer.edit.file);
            return Err(
                format!("mutants {one} and {other} overlap in {file}: let `from` of one contain the other's").into()
            );
        }
        rendered += &text[next..outer.at.start];
        rendered += &guarded(outer, &render(text, outer.at.clone(), inner)?);
        (next, edits) = (outer.at.end, behind);
    }
    Ok(rendered + &text[next..part.end])
}

fn guarded(Placed { mutant, edit, .. }: &Placed<'_>, original: &str) -> String {
    let to = &edit.to;
    if edit.always {
        return to.clone();
    }
    let guarded = format!("if mutant_is_active(\"{mutant}\") {{ {to} }} else {{ {original} }}");
    let is_statement = edit.from.ends_with([';', '}']);
    if is_statement { guarded } else { format!("({guarded})") }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    fn edit(from: &str, to: &str) -> Edit {
        Edit { file: "a.rs".into(), from: from.into(), within: None, to: to.into(), always: false }
    }

    #[test]
    fn edits_are_behind_their_switches_also_where_one_contains_the_other() {
        let (call, sum) = (edit("put(a + b);", ""), edit("a + b", "a"));
        assert_eq!(
            mutated("let a = 1; put(a + b); end()", &[("sum", &sum), ("call", &call)]).unwrap(),
            "let a = 1; if mutant_is_active(\"call\") {  } else { \
             put((if mutant_is_active(\"sum\") { a } else { a + b })); } end()"
        );
    }

    #[test]
    fn a_text_that_is_missing_ambiguous_or_overlaps_another_is_refused() {
        let refused = |edits: &[(&str, &Edit)]| mutated("a + b + b", edits).unwrap_err().to_string();
        assert!(
            refused(&[("one", &edit("c", "d"))])
                .contains("mutant one no longer applies: in a.rs this text does not occur")
        );
        assert!(refused(&[("one", &edit("b", "d"))]).contains("occurs more than once"));
        assert!(refused(&[("one", &edit("a + b", "")), ("two", &edit("b + b", ""))]).contains("one and two overlap"));
        let within = Edit { within: Some("a + b".into()), ..edit("b", "c") };
        assert_eq!(
            mutated("a + b + b", &[("one", &within)]).unwrap(),
            "a + (if mutant_is_active(\"one\") { c } else { b }) + b"
        );
    }
}
