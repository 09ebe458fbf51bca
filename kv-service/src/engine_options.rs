//! Turns a node's `--engine-option` flags into the options of its engine.
//!
//! | the node | an option that must agree | any other option |
//! | --- | --- | --- |
//! | bootstraps a cluster | the flag or the default, the same at all founders | the flag or the default |
//! | joins or restarts | the cluster's value; a flag with another value is an error | the flag or the default |
//!
//! A node that joins a cluster with local reads must also have their flags, which shows that its build knows them.
//!
//! The flags are kept as text until the engine is known. A node that joins learns the engine from its cluster.

use consensus_api::{AgreedOptions, EngineName, EngineOptions, OptionError, ReadMode};

use crate::engines;
use crate::error::ServiceError;

impl From<OptionError> for ServiceError {
    fn from(error: OptionError) -> ServiceError {
        ServiceError::Usage(error.to_string())
    }
}

/// Reads assignments of the form `NAME=VALUE` for a node with this engine.
pub(crate) fn parse(engine: EngineName, assignments: &[String]) -> Result<EngineOptions, OptionError> {
    EngineOptions::parse(&engines::catalog().options(engine), assignments)
}

/// Returns the assignments on which the members must agree.
pub(crate) fn agreed_among(engine: EngineName, assignments: &[String]) -> Result<AgreedOptions, OptionError> {
    Ok(AgreedOptions::given(&engines::catalog().options(engine), &parse(engine, assignments)?))
}

/// Checks that `--reads local` comes with its options. A cluster that was bootstrapped without them could never get them.
pub(crate) fn check_reads(reads: ReadMode, assignments: &[String]) -> Result<(), ServiceError> {
    let hold = assignments.iter().filter_map(|assignment| assignment.strip_prefix("local-reads-hold-ms=")).next_back();
    if reads != ReadMode::Local || hold.is_some_and(|hold| hold.parse() != Ok(0_u64)) {
        return Ok(());
    }
    Err(ServiceError::Usage(
        "--reads local needs --engine-option local-reads-hold-ms and local-reads-clock-skew-ms, with the values that the \
         cluster is bootstrapped with; set them, or use --reads quorum"
            .to_owned(),
    ))
}
