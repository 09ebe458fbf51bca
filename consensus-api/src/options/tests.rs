#![allow(clippy::unwrap_used)]

use super::*;
use crate::{InitialCluster, Limits, codec};

const FAST: EngineOption = EngineOption::optimisation("fast", "Goes faster.");
const WINDOW: EngineOption = EngineOption {
    name: "window",
    help: "Counts slots.",
    kind: OptionKind::Number { default: 8, min: 1, max: 64 },
    must_agree: true,
};
const DECLARED: &[EngineOption] = &[FAST, WINDOW];

fn parse(declared: &[EngineOption], words: &str) -> Result<EngineOptions, OptionError> {
    EngineOptions::parse(declared, &words.split_whitespace().map(str::to_owned).collect::<Vec<_>>())
}

fn founded_with(words: &str) -> AgreedOptions {
    AgreedOptions::for_new_cluster(DECLARED, &parse(DECLARED, words).unwrap())
}

const LIMITS: [EngineOption; 2] = [UNCOMMITTED_ENTRIES_MAX, INFLIGHT_MESSAGES_MAX];

#[test]
fn the_last_assignment_counts_and_other_options_have_their_defaults() {
    let options = parse(DECLARED, "window=1 window=64").unwrap();
    assert_eq!((options.number(&WINDOW), options.is_on(&FAST), options.given(&FAST)), (64, true, None));
    assert!(!parse(DECLARED, "fast=false").unwrap().is_on(&FAST));
}

#[test]
fn an_error_says_what_is_allowed() {
    for (words, expected) in [
        ("slow=true", "use one of fast, window"),
        ("=1", "there is no engine option ''"),
        ("fast", "write fast=VALUE, with true or false"),
        ("fast=1", "fast is '1'; it must be true or false"),
        ("window=true", "it must be a number from 1 to 64"),
        ("window=0", "it must be a number from 1 to 64"),
        ("window=65", "it must be a number from 1 to 64"),
        ("window=-1", "it must be a number from 1 to 64"),
    ] {
        let error = parse(DECLARED, words).unwrap_err().to_string();
        assert!(error.contains(expected), "{words}: {error}");
    }
    assert!(parse(&[], "fast=true").unwrap_err().to_string().ends_with("this engine has no options"));
}

#[test]
fn a_member_takes_the_values_of_its_cluster_and_cannot_change_them() {
    let member = |cluster, own| founded_with(cluster).apply_to(DECLARED, parse(DECLARED, own).unwrap());
    assert_eq!(member("window=4 fast=false", ""), parse(DECLARED, "window=4"));
    assert_eq!(member("window=4", "window=4 fast=false"), parse(DECLARED, "window=4 fast=false"));
    let (four, eight) = (OptionValue::Number(4), OptionValue::Number(8));
    assert_eq!(member("", "window=4"), Err(OptionError::Disagrees { name: "window", given: four, agreed: eight }));
    assert_eq!(
        member("window=4", "window=8"),
        Err(OptionError::Disagrees { name: "window", given: eight, agreed: four })
    );
}

#[test]
fn a_cluster_keeps_its_value_if_the_default_changes() {
    let later = EngineOption { kind: OptionKind::Number { default: 16, min: 1, max: 64 }, ..WINDOW };
    assert_eq!(founded_with("").apply_to(&[later], EngineOptions::default()).unwrap().number(&later), 8);
}

#[test]
fn the_cluster_id_depends_only_on_options_that_must_agree() {
    let id = |words| InitialCluster { options: founded_with(words), ..InitialCluster::default() }.cluster_id();
    assert_ne!(id(""), id("window=4"));
    assert_eq!(id(""), id("window=8 fast=false"));
}

#[test]
fn names_that_could_forge_a_log_line_are_not_decoded() {
    let decode = |name: &str| {
        let bytes = codec::encode(&BTreeMap::from([(name.to_owned(), OptionValue::Number(8))])).unwrap();
        codec::decode::<AgreedOptions>(&bytes).ok()
    };
    assert_eq!(decode("window"), Some(founded_with("")));
    assert_eq!([decode("a\nb"), decode(&"a".repeat(41))], [None, None]);
}

#[test]
fn only_options_that_are_set_override_limits() {
    let own = Limits { uncommitted_entries_max: 3, inflight_messages_max: 4, ..Limits::default() };
    let with = |words| limits_with(own.clone(), &parse(&LIMITS, words).unwrap());
    assert_eq!(with("uncommitted-entries-max=9"), Limits { uncommitted_entries_max: 9, ..own.clone() });
    assert_eq!(with("inflight-messages-max=9"), Limits { inflight_messages_max: 9, ..own.clone() });

    let mut defaults = EngineOptions::default();
    LIMITS.iter().for_each(|option| defaults.set(option, option.default_value()));
    assert_eq!(limits_with(own, &defaults), Limits::default());
}

#[test]
fn two_engines_share_an_option_with_the_same_name() {
    assert_eq!(union(&[FAST, EngineOption { help: "Is quicker.", ..FAST }, WINDOW]), DECLARED);
}

#[test]
fn a_cluster_records_an_optional_option_only_while_it_is_on_and_then_demands_it_of_every_member() {
    let optional =
        |name, needs| EngineOption { name, help: "", kind: OptionKind::Optional { max: 9, needs }, must_agree: true };
    let declared = [optional("hold", Some("skew")), optional("skew", None)];
    let parse = |text: &str| EngineOptions::parse(&declared, &Vec::from_iter(text.split(' ').map(str::to_owned)));
    assert_eq!(parse("hold=3"), Err(OptionError::Incomplete { name: "hold", needed: "skew" }));
    assert_eq!(AgreedOptions::for_new_cluster(&declared, &parse("hold=0").unwrap()), AgreedOptions::default());
    assert_eq!(AgreedOptions::given(&declared, &parse("hold=0").unwrap()), AgreedOptions::default());

    let agreed = AgreedOptions::for_new_cluster(&declared, &parse("hold=3 skew=1").unwrap());
    assert_eq!(agreed.assignments(), ["hold=3", "skew=1"]);
    assert_eq!(agreed.apply_to(&declared, EngineOptions::default()), parse("hold=3 skew=1"));
    assert_eq!(
        agreed.apply_to(&declared[1..], EngineOptions::default()),
        Err(OptionError::Lacking { name: "hold".into() })
    );
    assert_eq!(agreed.check_named(&agreed.assignments()), Ok(()));
    assert_eq!(
        agreed.check_named(&["skew=1".into()]),
        Err(OptionError::NotNamed { assignments: vec!["hold=3".into()] })
    );
    // The stored names are part of the cluster id.
    let stored: BTreeMap<String, OptionValue> = crate::codec::decode(&crate::codec::encode(&agreed).unwrap()).unwrap();
    assert_eq!(Vec::from_iter(stored.keys()), ["!hold", "!skew"]);
}
