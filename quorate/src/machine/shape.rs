//! Hashes the names of the fields in a type, and in all types within it, without a value of that type.
//!
//! A field that a new build adds to the items of an empty map changes no stored state, but each later state. So the
//! type is decoded again and again from a probe, which leads into another field or variant each time, and then fails.
//! Serde names no fields behind `tag`, `untagged` and `flatten`. The probe passes only simple items of a tuple.

use std::any::type_name;
use std::collections::{BTreeMap, BTreeSet};

use replica::catch_panic;
use serde::de::value::{Error, StrDeserializer};
use serde::de::{
    DeserializeOwned, DeserializeSeed, EnumAccess, Error as _, MapAccess, SeqAccess, VariantAccess, Visitor,
};
use serde::{Deserializer, forward_to_deserialize_any};

use super::fingerprint::fingerprint;

type Names = &'static [&'static str];

const PATHS_MAX: usize = 100_000;
/// A transparent type can contain itself without a choice in between.
const STEPS_MAX: usize = 128;

/// Returns a hash that ignores the order of fields, and the names of types.
pub(super) fn shape_of<T: DeserializeOwned>() -> u64 {
    let mut probe = Probe { pending: vec![Vec::new()], ..Probe::default() };
    for _ in 0..PATHS_MAX {
        let Some(path) = probe.pending.pop() else { break };
        (probe.path, probe.depth, probe.steps) = (path, 0, 0);
        // The result is no value of the program, which may therefore reject it in any way.
        let _ = catch_panic(|| T::deserialize(&mut probe).map(drop));
    }
    let structs: BTreeSet<_> =
        probe.seen.values().filter(|fields| !fields.is_empty()).map(|it| BTreeSet::from_iter(*it)).collect();
    fingerprint(&structs).unwrap_or_else(|error| unreachable!("{error}"))
}

#[derive(Default)]
struct Probe {
    /// The field or variant to choose at each level, and the number of levels so far.
    path: Vec<usize>,
    depth: usize,
    steps: usize,
    pending: Vec<Vec<usize>>,
    /// The choices that are being explored, each with its names if they are fields.
    seen: BTreeMap<(&'static str, Names), Names>,
}

fn end() -> Error {
    Error::custom("")
}

impl Probe {
    /// Follows the path. At its end, a new choice adds a path for each of its names.
    fn choose<T>(&mut self, names: Names, are_fields: bool) -> Result<Chosen<'_>, Error> {
        if let Some(choice) = self.path.get(self.depth) {
            self.depth += 1;
            return Ok(Chosen { name: names.get(*choice).copied(), probe: self });
        }
        if self.seen.insert((type_name::<T>(), names), if are_fields { names } else { &[] }).is_none() {
            self.pending.extend((0..names.len()).map(|choice| [&self.path[..], &[choice]].concat()));
        }
        Err(end())
    }

    fn step(&mut self) -> Result<&mut Probe, Error> {
        self.steps += 1;
        if self.steps > STEPS_MAX { Err(end()) } else { Ok(self) }
    }
}

/// Defines methods of the deserializer, each as one expression.
macro_rules! methods {
    ($self:ident, $visitor:ident; $($method:ident($($argument:tt: $type:ty),*) => $body:expr;)*) => {$(
        fn $method<V: Visitor<'de>>($self, $($argument: $type,)* $visitor: V) -> Result<V::Value, Error> {
            $body
        }
    )*};
}

impl<'de> Deserializer<'de> for &mut Probe {
    type Error = Error;

    // Simple values succeed, so that a tuple goes on to its next item.
    methods! {
        self, visitor;
        deserialize_any() => visitor.visit_u64(1);
        deserialize_bool() => visitor.visit_bool(true);
        deserialize_string() => visitor.visit_str("1");
        deserialize_option() => visitor.visit_some(self.step()?);
        deserialize_newtype_struct(_: &str) => visitor.visit_newtype_struct(self.step()?);
        deserialize_seq() => visitor.visit_seq(self);
        deserialize_tuple(_: usize) => visitor.visit_seq(self);
        deserialize_tuple_struct(_: &str, _: usize) => visitor.visit_seq(self);
        deserialize_map() => visitor.visit_map(Chosen { name: None, probe: self });
        deserialize_struct(_: &str, fields: Names) => visitor.visit_map(self.choose::<V::Value>(fields, true)?);
        deserialize_enum(_: &str, variants: Names) => visitor.visit_enum(self.choose::<V::Value>(variants, false)?);
    }

    forward_to_deserialize_any! {
        i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str bytes byte_buf unit unit_struct identifier ignored_any
    }
}

impl<'de> SeqAccess<'de> for Probe {
    type Error = Error;

    fn next_element_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, Error> {
        seed.deserialize(self.step()?).map(Some)
    }
}

/// A field, a variant, or without a name the value of a map.
struct Chosen<'a> {
    name: Option<&'static str>,
    probe: &'a mut Probe,
}

impl<'de> MapAccess<'de> for Chosen<'_> {
    type Error = Error;

    fn next_key_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, Error> {
        seed.deserialize(StrDeserializer::new(self.name.take().ok_or_else(end)?)).map(Some)
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, Error> {
        seed.deserialize(self.probe.step()?)
    }

    /// Skips the key, for which a type such as `Uuid` would accept no made-up value.
    fn next_entry_seed<K: DeserializeSeed<'de>, S: DeserializeSeed<'de>>(
        &mut self,
        _: K,
        seed: S,
    ) -> Result<Option<(K::Value, S::Value)>, Error> {
        self.next_value_seed(seed).and(Err(end()))
    }
}

impl<'de, 'a> EnumAccess<'de> for Chosen<'a> {
    type Error = Error;
    type Variant = &'a mut Probe;

    fn variant_seed<S: DeserializeSeed<'de>>(mut self, seed: S) -> Result<(S::Value, &'a mut Probe), Error> {
        Ok((self.next_key_seed(seed)?.ok_or_else(end)?, self.probe))
    }
}

/// No variant succeeds, or the result would depend on the field in which an enum is met first.
impl<'de> VariantAccess<'de> for &mut Probe {
    type Error = Error;

    fn unit_variant(self) -> Result<(), Error> {
        Err(end())
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value, Error> {
        seed.deserialize(self).and(Err(end()))
    }

    methods! {
        self, visitor;
        tuple_variant(_: usize) => visitor.visit_seq(self).and(Err(end()));
        struct_variant(fields: Names) => self.deserialize_struct("", fields, visitor);
    }
}

#[cfg(test)]
#[allow(dead_code)]
mod tests {
    use serde::Deserialize;

    use super::*;

    #[derive(Deserialize)]
    struct Outer<T> {
        id: uuid::Uuid,
        children: Vec<Outer<T>>,
        items: BTreeMap<uuid::Uuid, Item<T>>,
    }
    #[derive(Deserialize)]
    enum Item<T> {
        Json(serde_json::Value),
        Pair { pair: Option<(String, T)> },
    }
    #[derive(Deserialize)]
    struct Old {
        a: u8,
        b: u8,
    }
    #[derive(Deserialize)]
    struct Reordered {
        b: u64,
        a: Option<u8>,
    }
    #[derive(Deserialize)]
    struct Extended {
        a: u8,
        b: u8,
        c: u8,
    }

    #[test]
    fn only_a_new_field_changes_the_shape_however_deep_it_is() {
        assert_eq!(shape_of::<Outer<Old>>(), shape_of::<Outer<Reordered>>());
        assert_ne!(shape_of::<Outer<Old>>(), shape_of::<Outer<Extended>>());
    }
}
