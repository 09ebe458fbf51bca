//! The figures that can be measured.

use std::collections::BTreeMap;

use benches::comparison::units::Unit;
use serde::{Deserialize, Serialize};

pub(crate) type Figures = BTreeMap<Figure, f64>;

/// Plans and results name a figure in snake case: `p50_us`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Figure {
    MeanUs,
    P50Us,
    P99Us,
    GetP50Us,
    PauseUs,
    Unrecovered,
    ChangeUs,
    FirstPutUs,
    MovedBytes,
    RewrittenEntries,
    WrittenEntries,
    NewLeaders,
    CpuPerPutUs,
    SyncsPerPut,
    MessagesPerPut,
    BytesPerPut,
    Operations,
    FailedOperations,
    BusyShare,
}

impl Figure {
    pub(crate) fn label(self) -> &'static str {
        self.describe().0
    }

    pub(crate) fn show(self, value: f64) -> String {
        self.describe().1.show(value)
    }

    fn describe(self) -> (&'static str, Unit) {
        match self {
            Figure::MeanUs => ("Mean latency of a put", Unit::Time),
            Figure::P50Us => ("Median latency of a put", Unit::Time),
            Figure::P99Us => ("p99 of puts", Unit::Time),
            Figure::GetP50Us => ("Median latency of a get", Unit::Time),
            Figure::PauseUs => ("Longest pause between puts", Unit::Time),
            Figure::Unrecovered => ("Share of trials without recovery", Unit::Count),
            Figure::ChangeUs => ("Duration of the change", Unit::Time),
            Figure::FirstPutUs => ("Time to the first put", Unit::Time),
            Figure::MovedBytes => ("Bytes moved", Unit::Bytes),
            Figure::RewrittenEntries => ("Entries rewritten", Unit::Count),
            Figure::WrittenEntries => ("Entries written by all nodes", Unit::Count),
            Figure::NewLeaders => ("New leaders", Unit::Count),
            Figure::CpuPerPutUs => ("Processor time per put", Unit::Time),
            Figure::SyncsPerPut => ("Syncs per put", Unit::Count),
            Figure::MessagesPerPut => ("Messages per put", Unit::Count),
            Figure::BytesPerPut => ("Message bytes per put", Unit::Bytes),
            Figure::Operations => ("Operations", Unit::Count),
            Figure::FailedOperations => ("Failed operations", Unit::Count),
            Figure::BusyShare => ("Busy share of all processors", Unit::Count),
        }
    }
}
