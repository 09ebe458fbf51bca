//! Generated values of serde's whole data model, within its common attributes, are decoded unchanged.

#![allow(clippy::unwrap_used)]

use std::collections::{BTreeMap, HashSet};
use std::ffi::CString;
use std::net::{IpAddr, SocketAddr, SocketAddrV6};
use std::time::Duration;

use chrono::{DateTime, NaiveDate, Utc};
use consensus_api::SeededRandom;
use serde_json::{Value, json};
use uuid::Uuid;

use super::*;

/// Derives the traits of a value.
macro_rules! values {
    ($($item:item)*) => {$(
        #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
        $item
    )*};
}

values! {
    pub(crate) enum Sample {
        Unit,
        Scalars(bool, char, f32, f64, (), Marker),
        Integers((i8, i16, i32, i64), (u8, u16, u32, u64)),
        Texts { string: String, bytes: CString },
        Nils(Option<Option<Option<()>>>, Option<Marker>, Option<Newtype>),
        Network(SocketAddr, IpAddr),
        Libraries(Uuid, DateTime<Utc>, NaiveDate, Duration),
        Json {
            #[serde(default, skip_serializing_if = "Option::is_none", rename = "v")]
            value: Option<Value>,
        },
        Collections(Vec<Sample>, BTreeMap<(u8, Option<Uuid>), Sample>, HashSet<u64>),
        Pair(Box<Pair>),
        Internal(Box<Internal>),
        Adjacent(Box<Adjacent>),
        Untagged(Box<Untagged>),
        Flattened(Box<Flattened>),
    }

    pub(crate) struct Marker;

    pub(crate) struct Newtype(Option<u8>);

    pub(crate) struct Pair(Option<Sample>, Result<Sample, ()>);

    #[serde(tag = "kind", rename_all = "snake_case")]
    pub(crate) enum Internal { Unit, Fields { inner: Sample } }

    #[serde(tag = "kind", content = "value")]
    pub(crate) enum Adjacent { Unit, Tuple(u8, Sample) }

    #[serde(untagged)]
    pub(crate) enum Untagged { Number(u64), Inner(Sample) }

    pub(crate) struct Flattened {
        id: u64,
        #[serde(flatten)]
        rest: BTreeMap<String, Sample>,
    }

    #[derive(Copy)]
    #[serde(tag = "kind")]
    pub(crate) enum Unreadable { Wide { number: u128 } }
}

impl Unreadable {
    /// Serde's buffer for a tagged enum has no integers of 128 bits, whatever the format.
    pub(crate) const WIDE: Unreadable = Unreadable::Wide { number: u128::MAX };
}

fn sample(random: &mut SeededRandom, depth: u32) -> Sample {
    let (bits, kind) = (random.next_u64() >> random.below(64), random.below(if depth == 0 { 8 } else { 14 }));
    let (bit, wide) = (|at: u32| bits >> at & 1 == 1, u128::from(bits).pow(2));
    let (letter, time) =
        (char::from_u32(bits as u32 % 0x11_0000).unwrap_or('\0'), DateTime::from_timestamp_nanos(bits as i64));
    let mut inner = || sample(random, depth - 1);
    match kind {
        0 => Sample::Unit,
        1 => Sample::Scalars(bit(0), letter, 1.0 / bits as f32, -3.0 / bits as f64, (), Marker),
        2 => Sample::Integers((bits as _, bits as _, bits as _, !bits as _), (bits as _, bits as _, bits as _, bits)),
        3 => Sample::Texts {
            string: letter.to_string().repeat(bits as usize % 200),
            bytes: CString::new([bits as u8 | 1]).unwrap(),
        },
        4 => Sample::Nils(
            bit(0).then(|| bit(1).then(|| bit(2).then_some(()))),
            bit(3).then_some(Marker),
            bit(4).then(|| Newtype(bit(5).then_some(0))),
        ),
        5 => Sample::Network(
            SocketAddrV6::new(wide.into(), bits as u16, 0, bits as u32).into(),
            (bits as u32).to_le_bytes().into(),
        ),
        6 => Sample::Libraries(Uuid::from_u128(wide), time, time.date_naive(), Duration::from_nanos(bits)),
        7 => Sample::Json {
            value: bit(0).then(|| if bit(1) { json!({"a": [null, bits, -1, 1.0, {}]}) } else { Value::Null }),
        },
        8 => Sample::Collections(
            (0..bits % 3).map(|_| inner()).collect(),
            [((0, bit(2).then(Uuid::max)), inner())].into(),
            (0..bits % 9).collect(),
        ),
        9 => Sample::Pair(Pair(bit(0).then(&mut inner), bit(1).then(inner).ok_or(())).into()),
        10 => Sample::Internal(if bit(3) { Internal::Unit } else { Internal::Fields { inner: inner() } }.into()),
        11 => Sample::Adjacent(if bit(3) { Adjacent::Unit } else { Adjacent::Tuple(1, inner()) }.into()),
        12 => Sample::Untagged(if bit(3) { Untagged::Number(bits) } else { Untagged::Inner(inner()) }.into()),
        _ => Sample::Flattened(Flattened { id: bits, rest: [(letter.to_string(), inner())].into() }.into()),
    }
}

pub(crate) fn samples(count: u64) -> Vec<Sample> {
    (0..count).map(|seed| sample(&mut SeededRandom::new(seed), 5)).collect()
}

#[test]
fn every_value_is_decoded_unchanged() {
    for value in samples(10_000) {
        let bytes = encode(&value).unwrap();
        assert_eq!([&decode::<Sample>(&bytes).unwrap(), &read(&mut &bytes[..]).unwrap()], [&value; 2]);
    }
}

#[test]
fn a_record_of_an_entry_in_the_first_format_loses_what_message_pack_loses() {
    let stored = |format| decode::<Option<Option<u8>>>(&encode_record(&Some(None::<u8>), format).unwrap()).unwrap();
    assert_eq!([Format::First, Format::Second].map(stored), [None, Some(None)]);
}

#[test]
fn the_extremes_of_numbers_keep_their_bits() {
    let value = ([i128::MIN, i128::MAX, i128::from(i64::MIN) - 1], [127, 128, 1 << 64, u128::MAX], -0.0_f64, f32::NAN);
    let decoded: ([i128; 3], [u128; 4], f64, f32) = decode(&encode(&value).unwrap()).unwrap();
    assert_eq!(format!("{decoded:?}"), format!("{value:?}"));
}

#[test]
fn the_bytes_of_the_second_format_do_not_change() {
    let value = (Some(None::<u8>), 5, 300, -2, true, Ok::<_, ()>(()));
    assert_eq!(encode(&value).unwrap(), b"\xc1\x8b\x82\x81\x05\x85\xac\x02\x86\x01\x84\x8c\x89\x02Ok\x80\x8d\x8d");
}

#[test]
fn a_truncated_value_is_an_error() {
    let bytes = encode(&samples(30)).unwrap();
    assert!((0..bytes.len()).all(|length| decode::<Vec<Sample>>(&bytes[..length]).is_err()));
}

#[test]
fn another_build_can_add_widen_and_reorder_fields_and_make_them_optional() {
    values! {
        struct Old { count: u8, name: String }
        struct New { name: Option<String>, count: i64, #[serde(default)] added: Vec<Sample> }
    }
    let (old, new) =
        (Old { count: 200, name: "a".into() }, New { name: Some("a".into()), count: 200, added: Vec::new() });
    assert_eq!(decode::<New>(&encode(&old).unwrap()).unwrap(), new);
    assert_eq!(decode::<Old>(&encode(&New { added: samples(100), ..new }).unwrap()).unwrap(), old);
}

#[test]
fn a_command_that_is_too_deep_or_is_decoded_as_another_is_rejected() {
    values! {
        enum Deep { Leaf, Around(Box<Deep>) }
        #[serde(untagged)]
        enum Command { Add { number: u8 }, AddTimes { number: u8, times: u8 }, Short(u32), Long(u64) }
    }
    let nested = |levels| (0..levels).fold(Deep::Leaf, |inner, _| Deep::Around(inner.into()));
    encode_command(&nested(COMMAND_DEPTH_MAX)).unwrap();
    assert!(encode_command(&nested(COMMAND_DEPTH_MAX + 1)).unwrap_err().to_string().contains("nested"));
    encode_command(&Command::Add { number: 2 }).unwrap();
    encode_command(&Command::AddTimes { number: 2, times: 10 }).unwrap_err();
    encode_command(&Command::Long(5)).unwrap_err();
    encode_command(&Unreadable::WIDE).unwrap_err();
}
