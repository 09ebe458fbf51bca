//! Assembles the page: the markup, the styles, the scripts, and the recordings as JSON.

use serde::Serialize;

use super::EngineRun;
use crate::schedule::Case;

/// Everything before the data.
const HEAD: &str = concat!(
    include_str!("page.html"),
    include_str!("diagram.html"),
    "<style>\n",
    include_str!("page.css"),
    "</style>\n",
);

/// Everything after the data.
const SCRIPTS: &str = concat!(
    "<script>\n/*\n",
    include_str!("d3-selection/LICENSE"),
    "*/\n",
    include_str!("d3-selection/d3-selection.min.js"),
    "</script>\n<script>\n",
    include_str!("layout.js"),
    include_str!("timelines.js"),
    include_str!("panels.js"),
    include_str!("diagram.js"),
    include_str!("page.js"),
    "</script>\n",
);

/// The texts that all engines share.
#[derive(Debug, Serialize)]
pub(super) struct Outline {
    pub(super) title: String,
    pub(super) introduction: String,
    pub(super) is_seed: bool,
    /// The commands that ran before the diagram starts.
    pub(super) setup: Vec<OutlineStep>,
    pub(super) steps: Vec<OutlineStep>,
}

#[derive(Debug, Serialize)]
pub(super) struct OutlineStep {
    /// The line number in the script, from 1.
    pub(super) line: usize,
    pub(super) command: String,
    /// What the command does, for a reader who does not know the script language.
    pub(super) words: String,
    pub(super) caption: String,
}

impl Outline {
    pub(super) fn of_case(case: &Case) -> Outline {
        let introduction = "Each engine has its own random run. A diagram ends with the first violation of its run, \
            or shows the last election if the run passes. The times are those of --trace.";
        Outline {
            title: format!("Seed {} ({})", case.seed, case.profile),
            introduction: introduction.to_owned(),
            is_seed: true,
            setup: Vec::new(),
            steps: vec![OutlineStep { line: 0, command: case.flags(), words: case.flags(), caption: String::new() }],
        }
    }
}

pub(super) fn render(outline: &Outline, runs: &[EngineRun]) -> Result<String, serde_json::Error> {
    // Without a `<`, no text can end the script element.
    let json = serde_json::to_string(&(outline, runs))?.replace('<', "\\u003c");
    Ok(format!("{HEAD}<script type=\"application/json\" id=\"data\">\n{json}\n</script>\n{SCRIPTS}"))
}
