//! Generates the full report of the published results, as `make site` does.

use std::fs;
use std::path::Path;
use std::process::Command;

use crate::{Workspace, said};

#[test]
fn the_published_results_give_every_published_plot_without_a_plan_file() {
    let (workspace, published) =
        (Workspace::new(""), Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/comparison"));
    fs::copy(published.join("results.json"), workspace.path("results.json")).unwrap();
    let mut compare = Command::new(env!("CARGO_BIN_EXE_compare"));
    compare.args(["--report", "--recorded-plans", "--out", "."]).current_dir(workspace.path(""));
    said(compare.output().unwrap(), true);
    for plot in fs::read_dir(published.join("plots")).unwrap() {
        let name = plot.unwrap().file_name();
        assert!(workspace.path("plots").join(&name).exists(), "{name:?}");
    }
    let summary = workspace.read("summary.md");
    assert!(!summary.contains("plots/") && !summary.contains("points.csv"), "it refers to unpublished files");
    assert!(workspace.read("index.html").contains("<svg"));
}
