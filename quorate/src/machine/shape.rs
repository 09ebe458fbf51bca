//! Hashes the structure of a type without a value of it: its fields, variants and simple types, at any depth.
//!
//! A field that a new build adds to the items of an empty map changes no stored state, but each later state. So the
//! type is decoded again and again from a probe, which leads into another part each time, notes what the type asks for,
//! and then fails. Serde names nothing behind `tag`, `untagged` and `flatten`. The later items of a tuple are hidden too
//! if an earlier item accepts no [made-up value](placeholder).
//!
//! Tables and entries hold shapes, so a change of the hash needs a new [format](super::format).

/// Defines methods of a deserializer, each as one expression.
macro_rules! methods {
    ($self:ident, $visitor:ident; $($method:ident($($argument:tt: $type:ty),*) => $body:expr;)*) => {$(
        fn $method<V: Visitor<'de>>($self, $($argument: $type,)* $visitor: V) -> Result<V::Value, Error> {
            $body
        }
    )*};
}

mod placeholder;
#[cfg(test)]
mod tests;

use std::any::type_name;
use std::collections::BTreeMap;

use replica::catch_panic;
use serde::Deserializer;
use serde::de::value::{Error, StrDeserializer};
use serde::de::{
    DeserializeOwned, DeserializeSeed, EnumAccess, Error as _, MapAccess, SeqAccess, VariantAccess, Visitor,
};
use twox_hash::XxHash3_64;

use self::placeholder::Placeholder;

type Name = &'static str;
type Names = &'static [Name];

const PATHS_MAX: usize = 100_000;
/// A transparent type can contain itself without a choice in between.
const STEPS_MAX: usize = 128;

/// Returns a hash that ignores the order of fields and variants, and the names of types.
pub(super) fn shape_of<T: DeserializeOwned>() -> u64 {
    let mut probe = Probe { pending: vec![Vec::new()], ..Probe::default() };
    for _ in 0..PATHS_MAX {
        let Some(path) = probe.pending.pop() else { break };
        (probe.path, probe.depth, probe.steps) = (path, 0, 0);
        // The result is no value of the program, which may therefore reject it in any way.
        let _ = catch_panic(|| T::deserialize(&mut probe).map(drop));
    }
    probe.hash
}

#[derive(Default)]
struct Probe {
    /// The part to choose at each level, and the number of levels so far.
    path: Vec<usize>,
    depth: usize,
    steps: usize,
    pending: Vec<Vec<usize>>,
    /// Numbers each type and variant whose parts are being explored.
    seen: BTreeMap<(Name, Name, Vec<Name>), usize>,
    hash: u64,
}

fn end() -> Error {
    Error::custom("")
}

fn sorted(names: Names) -> Vec<Name> {
    let mut names = names.to_vec();
    names.sort_unstable();
    names
}

impl Probe {
    /// Notes what the type has asked for.
    fn step(&mut self, what: &str) -> Result<&mut Probe, Error> {
        (self.hash, self.steps) = (XxHash3_64::oneshot_with_seed(self.hash, what.as_bytes()), self.steps + 1);
        if self.steps > STEPS_MAX { Err(end()) } else { Ok(self) }
    }

    /// Follows the path into one of the `count` parts of `T` or of its variant. At the end of the path, a new type adds a
    /// path for each part.
    fn choose<T>(&mut self, variant: Name, names: Vec<Name>, count: usize) -> Result<usize, Error> {
        if let Some(choice) = self.path.get(self.depth) {
            self.depth += 1;
            return Ok(*choice);
        }
        let (text, next) = (names.join(" "), self.seen.len());
        let number = *self.seen.entry((type_name::<T>(), variant, names)).or_insert(next);
        if number == next {
            self.pending.extend((0..count).map(|choice| [&self.path[..], &[choice]].concat()));
        }
        self.step(&format!("{number} {count} {text}")).and(Err(end()))
    }

    fn named<T>(&mut self, variant: Name, names: Names) -> Result<Named<'_>, Error> {
        let names = sorted(names);
        let choice = self.choose::<T>(variant, names.clone(), names.len())?;
        Ok(Named { name: names.get(choice).ok_or_else(end)?, probe: self })
    }

    fn numbered<T>(&mut self, variant: Name, count: usize) -> Result<Numbered<'_>, Error> {
        Ok(Numbered { before: self.choose::<T>(variant, Vec::new(), count)?, probe: self })
    }
}

/// Defines the methods for types without parts.
macro_rules! simple {
    ($($method:ident $what:literal)*) => {
        methods! { self, _visitor; $($method() => self.step($what).and(Err(end()));)* }
    };
}

impl<'de> Deserializer<'de> for &mut Probe {
    type Error = Error;

    simple! {
        deserialize_any "any" deserialize_ignored_any "any" deserialize_bool "bool" deserialize_unit "unit"
        deserialize_i8 "i8" deserialize_i16 "i16" deserialize_i32 "i32" deserialize_i64 "i64" deserialize_i128 "i128"
        deserialize_u8 "u8" deserialize_u16 "u16" deserialize_u32 "u32" deserialize_u64 "u64" deserialize_u128 "u128"
        deserialize_f32 "f32" deserialize_f64 "f64" deserialize_char "char" deserialize_identifier "identifier"
        deserialize_str "string" deserialize_string "string" deserialize_bytes "bytes" deserialize_byte_buf "bytes"
    }

    methods! {
        self, visitor;
        deserialize_unit_struct(_: Name) => self.deserialize_unit(visitor);
        deserialize_option() => visitor.visit_some(self.step("option")?);
        deserialize_newtype_struct(_: Name) => visitor.visit_newtype_struct(self.step("newtype")?);
        deserialize_seq() => visitor.visit_seq(Numbered { before: 0, probe: self.step("sequence")? });
        deserialize_tuple(count: usize) => visitor.visit_seq(self.step("tuple")?.numbered::<V::Value>("", count)?);
        deserialize_tuple_struct(_: Name, count: usize) => self.deserialize_tuple(count, visitor);
        deserialize_map() => visitor.visit_map(self.step("map")?.numbered::<V::Value>("", 2)?);
        deserialize_struct(_: Name, fields: Names) => visitor.visit_map(self.step("struct")?.named::<V::Value>("", fields)?);
        deserialize_enum(_: Name, variants: Names) => visitor.visit_enum(self.step("enum")?.named::<V::Value>("", variants)?);
    }
}

/// An item of a tuple or a sequence, or the key or the value of a map.
struct Numbered<'a> {
    /// The number of parts before the chosen part.
    before: usize,
    probe: &'a mut Probe,
}

impl<'de> SeqAccess<'de> for Numbered<'_> {
    type Error = Error;

    fn next_element_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, Error> {
        let Some(before) = self.before.checked_sub(1) else {
            return seed.deserialize(&mut *self.probe).and(Err(end()));
        };
        self.before = before;
        seed.deserialize(Placeholder::default()).map(Some)
    }
}

impl<'de> MapAccess<'de> for Numbered<'_> {
    type Error = Error;

    fn next_key_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, Error> {
        self.next_element_seed(seed)
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, Error> {
        self.next_element_seed(seed).and(Err(end()))
    }

    /// Reaches the value without a key, whose type may accept no made-up value.
    fn next_entry_seed<K: DeserializeSeed<'de>, S: DeserializeSeed<'de>>(
        &mut self,
        key: K,
        value: S,
    ) -> Result<Option<(K::Value, S::Value)>, Error> {
        match self.before {
            0 => key.deserialize(&mut *self.probe).and(Err(end())),
            _ => value.deserialize(&mut *self.probe).and(Err(end())),
        }
    }
}

/// A field or a variant.
struct Named<'a> {
    name: Name,
    probe: &'a mut Probe,
}

impl<'de> MapAccess<'de> for Named<'_> {
    type Error = Error;

    fn next_key_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, Error> {
        self.probe.step(self.name)?;
        seed.deserialize(StrDeserializer::new(self.name)).map(Some)
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, Error> {
        seed.deserialize(&mut *self.probe).and(Err(end()))
    }
}

impl<'de> EnumAccess<'de> for Named<'_> {
    type Error = Error;
    type Variant = Self;

    fn variant_seed<S: DeserializeSeed<'de>>(mut self, seed: S) -> Result<(S::Value, Self), Error> {
        Ok((self.next_key_seed(seed)?.ok_or_else(end)?, self))
    }
}

impl<'de> VariantAccess<'de> for Named<'_> {
    type Error = Error;

    fn unit_variant(self) -> Result<(), Error> {
        Err(end())
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(mut self, seed: S) -> Result<S::Value, Error> {
        self.next_value_seed(seed)
    }

    methods! {
        self, visitor;
        tuple_variant(count: usize) => visitor.visit_seq(self.probe.step("tuple")?.numbered::<V::Value>(self.name, count)?);
        struct_variant(fields: Names) => visitor.visit_map(self.probe.step("struct")?.named::<V::Value>(self.name, fields)?);
    }
}
