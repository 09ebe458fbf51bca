//! A shape shows every change of a type that serde names, however deep it is.

#![allow(dead_code)]

use std::collections::{BTreeSet, HashMap};
use std::net::SocketAddr;

use serde::Deserialize;
use uuid::Uuid;

use super::*;

#[derive(Deserialize)]
struct Outer<T> {
    id: Uuid,
    children: Vec<Outer<T>>,
    items: BTreeMap<chrono::NaiveDate, Item<T>>,
}

#[derive(Deserialize)]
enum Item<T> {
    Json(serde_json::Value),
    Earlier { value: T },
    Later { value: u8 },
}

#[derive(Deserialize)]
enum Tree {
    Branch(Box<Tree>, Box<Tree>),
    Leaf { at: SocketAddr },
}

#[derive(Deserialize)]
struct Old {
    a: u8,
    b: u32,
}

#[derive(Deserialize)]
struct Reordered {
    b: u32,
    a: u8,
}

#[derive(Deserialize)]
struct Extended {
    a: u8,
    b: u32,
    c: u8,
}

#[derive(Deserialize)]
enum One {
    A,
}

#[derive(Deserialize)]
enum Two {
    A,
    B,
}

/// Returns the shapes of types that hold `T` in different locations.
fn shapes<T: DeserializeOwned>() -> [u64; 4] {
    [
        shape_of::<T>(),
        shape_of::<Outer<Option<T>>>(),
        shape_of::<(Uuid, Tree, Old, Vec<u8>, String, Vec<T>)>(),
        shape_of::<Result<HashMap<String, [T; 2]>, String>>(),
    ]
}

#[test]
fn every_type_has_its_own_shape_in_every_location() {
    let all = [
        shapes::<u32>(),
        shapes::<u64>(),
        shapes::<f64>(),
        shapes::<String>(),
        shapes::<Vec<u32>>(),
        shapes::<(u32, u32)>(),
        shapes::<(u32, f64)>(),
        shapes::<BTreeMap<u32, u32>>(),
        shapes::<BTreeMap<String, u32>>(),
        shapes::<Reordered>(),
        shapes::<Extended>(),
        shapes::<One>(),
        shapes::<Two>(),
    ];
    assert_eq!(BTreeSet::from_iter(all.as_flattened()).len(), all.as_flattened().len());
}

#[test]
fn neither_the_order_of_fields_nor_the_name_of_a_type_changes_the_shape() {
    assert_eq!(shape_of::<Outer<Old>>(), shape_of::<Outer<Reordered>>());
    assert_eq!(shape_of::<HashMap<String, Vec<u8>>>(), shape_of::<BTreeMap<Box<str>, BTreeSet<u8>>>());
}

#[test]
fn a_shape_is_the_same_in_every_build() {
    assert_eq!(shape_of::<(Tree, Result<Old, Vec<Option<Two>>>)>(), 0xb4fa_96da_a11b_fb57);
}
