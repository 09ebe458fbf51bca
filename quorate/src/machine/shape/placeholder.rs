//! Makes up a small value of any type, so that the probe can pass the earlier items of a tuple.

use std::iter::{empty, repeat_n};

use serde::de::value::{Error, MapDeserializer, SeqDeserializer, StrDeserializer};
use serde::de::{DeserializeSeed, EnumAccess, IntoDeserializer, VariantAccess, Visitor};
use serde::{Deserializer, forward_to_deserialize_any};

use super::{Name, Names, end, sorted};

/// The chosen variants of a recursive type may never end.
const DEPTH_MAX: usize = 12;

#[derive(Clone, Copy, Default)]
pub(super) struct Placeholder {
    depth: usize,
    /// The number of enums around the value.
    enums: usize,
}

impl Placeholder {
    fn inner(self) -> Result<Placeholder, Error> {
        if self.depth < DEPTH_MAX { Ok(Placeholder { depth: self.depth + 1, ..self }) } else { Err(end()) }
    }

    /// Chooses another variant in each nested enum, so that a recursive enum reaches a variant without itself.
    fn variant(self, variants: Names) -> Result<Variant, Error> {
        let name = sorted(variants)[self.enums.checked_rem(variants.len()).ok_or_else(end)?];
        Ok(Variant(name, Placeholder { enums: self.enums + 1, ..self.inner()? }))
    }
}

impl IntoDeserializer<'_, Error> for Placeholder {
    type Deserializer = Placeholder;

    fn into_deserializer(self) -> Placeholder {
        self
    }
}

impl<'de> Deserializer<'de> for Placeholder {
    type Error = Error;

    methods! {
        self, visitor;
        deserialize_any() => visitor.visit_u64(1);
        deserialize_bool() => visitor.visit_bool(true);
        deserialize_char() => visitor.visit_char('1');
        deserialize_str() => visitor.visit_str("1");
        deserialize_string() => visitor.visit_str("1");
        deserialize_bytes() => visitor.visit_bytes(&u128::MAX.to_le_bytes());
        deserialize_byte_buf() => self.deserialize_bytes(visitor);
        deserialize_unit() => visitor.visit_unit();
        deserialize_unit_struct(_: Name) => visitor.visit_unit();
        deserialize_option() => visitor.visit_none();
        deserialize_newtype_struct(_: Name) => visitor.visit_newtype_struct(self.inner()?);
        deserialize_seq() => self.deserialize_tuple(0, visitor);
        deserialize_tuple(count: usize) => visitor.visit_seq(SeqDeserializer::new(repeat_n(self.inner()?, count)));
        deserialize_tuple_struct(_: Name, count: usize) => self.deserialize_tuple(count, visitor);
        deserialize_map() => visitor.visit_map(MapDeserializer::new(empty::<(Placeholder, Placeholder)>()));
        deserialize_struct(_: Name, fields: Names) => self.deserialize_tuple(fields.len(), visitor);
        deserialize_enum(_: Name, variants: Names) => visitor.visit_enum(self.variant(variants)?);
    }

    forward_to_deserialize_any! { i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 identifier ignored_any }

    /// An address or a UUID accepts any numbers or 16 bytes, but not any text.
    fn is_human_readable(&self) -> bool {
        false
    }
}

struct Variant(Name, Placeholder);

impl<'de> EnumAccess<'de> for Variant {
    type Error = Error;
    type Variant = Placeholder;

    fn variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<(S::Value, Placeholder), Error> {
        Ok((seed.deserialize(StrDeserializer::<Error>::new(self.0))?, self.1))
    }
}

impl<'de> VariantAccess<'de> for Placeholder {
    type Error = Error;

    fn unit_variant(self) -> Result<(), Error> {
        Ok(())
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value, Error> {
        seed.deserialize(self)
    }

    methods! {
        self, visitor;
        tuple_variant(count: usize) => self.deserialize_tuple(count, visitor);
        struct_variant(fields: Names) => self.deserialize_tuple(fields.len(), visitor);
    }
}
