//! The paper that a plan reproduces: its figures, where each was verified, and why ours differ.

use serde::{Deserialize, Serialize};

use super::Plan;
use crate::figure::Figure;

/// The paper whose experiment a plan reproduces.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) struct Paper {
    /// The authors, the title and the year.
    pub citation: String,
    /// A link to the paper.
    pub url: String,
    /// Says which parameters of the plan were verified in the source, and which were not.
    pub parameters: String,
    /// The published figures.
    pub figures: Vec<PublishedFigure>,
    /// The reasons why measured figures differ. The report marks a difference without an explanation as "not
    /// explained".
    #[serde(default)]
    pub explanations: Vec<Explanation>,
}

/// A figure of the paper, and the figure of the plan that corresponds to it.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) struct PublishedFigure {
    /// The name in the report.
    pub name: String,
    /// The published number, in the unit of `figure`, or with `over` a ratio.
    pub published: Published,
    /// How well the number is verified.
    pub verified: Verified,
    /// Where the figure was found, such as a section of the paper.
    pub location: String,
    /// The figure of the plan that corresponds to it.
    pub figure: Figure,
    /// The names of a subject and a case.
    pub of: (String, String),
    /// A second subject and case, if the published figure is a ratio.
    pub over: Option<(String, String)>,
    /// The percentile of the rounds that is compared, from 1 to 100. By default their arithmetic mean is compared.
    pub percentile: Option<f64>,
}

/// A value or an inclusive bound, such as `{ max = 1500000 }`. A bound has no tolerance.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) enum Published {
    /// The paper gives this value.
    Value(f64),
    /// The paper gives this lower bound.
    Min(f64),
    /// The paper gives this upper bound.
    Max(f64),
}

/// The source in which a published number was verified.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) enum Verified {
    /// The number is in the paper or in its artifact.
    Source,
    /// The number is in another author's summary of the paper.
    Summary,
    /// The number is not verified.
    No,
}

/// What an investigation has found about some figures.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) struct Explanation {
    /// The names of the published figures.
    pub figures: Vec<String>,
    /// The explanation, as the report prints it.
    pub text: String,
}

impl Published {
    pub(crate) fn number(self) -> f64 {
        let (Published::Value(number) | Published::Min(number) | Published::Max(number)) = self;
        number
    }
}

impl Paper {
    pub(crate) fn explains(&self, figure: &PublishedFigure) -> bool {
        self.explanations.iter().any(|explanation| explanation.figures.contains(&figure.name))
    }

    /// Fails with the remedy if a figure cannot be compared with a figure of this plan.
    pub(super) fn check(&self, plan: &Plan) -> Result<(), String> {
        if self.figures.is_empty() {
            return Err("the paper has no figures; add one".to_owned());
        }
        for PublishedFigure { name, published, of, over, percentile, .. } in &self.figures {
            let number = published.number();
            if !number.is_normal() || number < 0.0 {
                return Err(format!("\"{name}\" is published as {number}; give it a number above 0"));
            }
            if let Some(percentile) = percentile.filter(|it| !(1.0..=100.0).contains(it)) {
                return Err(format!("\"{name}\" has the percentile {percentile}; use 1 to 100"));
            }
            over.iter().chain([of]).try_for_each(|series| plan.check_measured(series))?;
        }
        let mut explained = self.explanations.iter().flat_map(|explanation| &explanation.figures);
        match explained.find(|name| !self.figures.iter().any(|figure| figure.name == **name)) {
            Some(name) => Err(format!("the paper has no figure \"{name}\"; correct the explanation")),
            None => Ok(()),
        }
    }
}
