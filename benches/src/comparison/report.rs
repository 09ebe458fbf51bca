//! The report: a page, a summary in Markdown, and the results as data.
//!
//! ```text
//!   Results ──▶ data: by setting, subject, round ──▶ stats: median, range, verdict ──▶ Document ─┬─▶ page.html
//!                                                                                                └─▶ summary.md
//! ```
//!
//! The page is one file that works offline: the template `page.html` with the document as JSON, drawn by an embedded copy of
//! uPlot 1.6.32 (MIT, `uplot/LICENSE`).

mod conditions;
mod data;
mod document;
mod earlier;
mod events;
mod findings;
mod literature;
mod load;
pub mod stats;
#[cfg(test)]
mod tests;
pub mod units;

use std::path::{Path, PathBuf};
use std::{fs, io};

use self::data::Data;
use self::document::{Document, Section};
use super::record::replace_file;
use super::results::{FORMAT, Results};

const PAGE: &str = include_str!("report/page.html");
const UPLOT_CSS: &str = include_str!("report/uplot/uPlot.min.css");
const UPLOT: &str = include_str!("report/uplot/uPlot.iife.min.js");

#[derive(Debug, thiserror::Error)]
pub enum ReportError {
    #[error(
        "the results have format {found}, and this program reads {FORMAT}: measure again, or use the program that wrote them"
    )]
    Format { found: u32 },
    #[error("cannot write {}: {source}; free some space, or name another directory with --out", path.display())]
    Write { path: PathBuf, source: io::Error },
    #[error("cannot encode the results: {0}")]
    Encode(#[from] serde_json::Error),
}

/// Writes `results.json`, `summary.md` and `index.html` into the directory, which is created if it does not exist. Each file
/// is replaced atomically. With the results of an earlier run, the report compares the two.
pub fn write(results: &Results, earlier: Option<&Results>, directory: &Path) -> Result<(), ReportError> {
    if let Some(other) = [Some(results), earlier].into_iter().flatten().find(|results| results.format != FORMAT) {
        return Err(ReportError::Format { found: other.format });
    }
    let document = document(results, earlier);
    let files = [
        // First: everything else can be made from it.
        ("results.json", serde_json::to_string(results)?),
        ("summary.md", document.markdown()),
        ("index.html", page(&document)?),
    ];
    fs::create_dir_all(directory).map_err(|source| ReportError::Write { path: directory.to_owned(), source })?;
    for (name, text) in files {
        let path = directory.join(name);
        replace_file(&path, text.as_bytes()).map_err(|source| ReportError::Write { path, source })?;
    }
    Ok(())
}

fn document(results: &Results, earlier: Option<&Results>) -> Document {
    let data = Data::of(results);
    let of = &results.conditions;
    let subtitle = [of.began.split('T').next().unwrap_or_default(), &of.commit, &of.processor];
    let plan = of.further.get("plan").map_or("PLAN.toml", String::as_str);
    let sections: [fn(&Data<'_>) -> Option<Section>; 6] =
        [load::latency, load::distributions, events::leader_losses, events::partitions, load::changes, load::costs];
    let notes = findings::notes(&data);
    let with_notes = |mut section: Section| {
        notes.iter().for_each(|note| section.intro += &format!(" {note}"));
        section
    };
    let closing = [literature::section(&data), conditions::section(&data), earlier::section(&data, earlier)];
    let sections = sections.iter().filter_map(|section| section(&data)).map(with_notes);
    Document {
        question: Some(results.plan.question.clone())
            .filter(|text| !text.is_empty())
            .unwrap_or("A comparison".to_owned()),
        subtitle: subtitle.into_iter().filter(|part| !part.is_empty()).collect::<Vec<_>>().join(" · "),
        warnings: findings::warnings(&data),
        findings: [findings::findings(&data), notes.clone()].concat(),
        counts: findings::counts(&data),
        sections: sections.chain(closing.into_iter().flatten()).collect(),
        repeat: format!("make compare PLAN={plan}"),
        subjects: data.subjects,
    }
}

/// Fills in the template. The JSON is escaped, so that no text can end its script element.
fn page(document: &Document) -> Result<String, serde_json::Error> {
    let data = serde_json::to_string(document)?.replace('<', "\\u003c");
    Ok(PAGE.replace("/*uplot.css*/", UPLOT_CSS).replace("/*uplot.js*/", UPLOT).replace("{{report}}", &data))
}
