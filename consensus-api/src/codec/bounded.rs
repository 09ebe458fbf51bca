//! Bounds the memory and the stack that decoding a value takes, whatever the value's type.
//!
//! An empty operation of a transaction is encoded in two bytes, and takes about a hundred in memory. So the size of a
//! frame alone does not bound its value. [`Bounded`] wraps a deserializer, and everything that the deserializer hands
//! out. It counts the items of all lists and maps, and the depth of nesting. Text and bytes are read from the frame
//! before they are copied, so a false length allocates nothing.

use std::cell::Cell;
use std::fmt;

use serde::de::{DeserializeSeed, Deserializer, EnumAccess, Error, MapAccess, SeqAccess, VariantAccess, Visitor};

/// The maximum number of items in all lists and maps of a decoded value. At 128 bytes each, they take 64 MiB. The
/// limit does not depend on the real sizes, because all builds must reject the same commands.
pub const ITEMS_MAX: usize = 1 << 19;

/// The maximum number of lists, maps, enums and options of a decoded value that lie inside each other.
pub const DEPTH_MAX: usize = 300;

thread_local! {
    // A `Deserialize` implementation has no context through which it could reach these counters.
    static ITEMS_LEFT: Cell<usize> = const { Cell::new(usize::MAX) };
    static DEPTH: Cell<usize> = const { Cell::new(0) };
}

/// Runs `decode` with an allowance of [`ITEMS_MAX`] items.
pub(super) fn with_allowance<T>(decode: impl FnOnce() -> T) -> T {
    let outer = (ITEMS_LEFT.replace(ITEMS_MAX), DEPTH.replace(0));
    let value = decode();
    ITEMS_LEFT.set(outer.0);
    DEPTH.set(outer.1);
    value
}

/// Counts `items` against the allowance of the value that is being decoded.
#[inline]
pub(crate) fn claim_items<E: Error>(items: usize) -> Result<(), E> {
    let left = ITEMS_LEFT.get().checked_sub(items).ok_or_else(|| E::custom("its lists have too many items"))?;
    ITEMS_LEFT.set(left);
    Ok(())
}

/// Runs `visit` one level deeper. A recursive type can only end at a list, a map, an enum or an option, so these count.
#[inline]
fn nested<T, E: Error>(visit: impl FnOnce() -> Result<T, E>) -> Result<T, E> {
    let depth = DEPTH.get();
    if depth == DEPTH_MAX {
        return Err(E::custom("it is nested too deeply"));
    }
    DEPTH.set(depth + 1);
    let value = visit();
    DEPTH.set(depth);
    value
}

/// A deserializer, or one of its visitors, seeds or accessors, to which the bounds apply.
pub(super) struct Bounded<T>(pub(super) T);

/// The visitor of a list or a map, whose length the input states.
struct Collection<V>(V);

/// Passes on the methods for values that contain no other values.
macro_rules! scalars {
    ($($method:ident)*) => {$(
        #[inline]
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, D::Error> {
            self.0.$method(visitor)
        }
    )*};
}

/// Passes on the methods for values that contain other values, with the visitor in a wrapper.
macro_rules! compounds {
    ($($method:ident($($argument:ident: $type:ty),*) => $wrapper:ident),*) => {$(
        #[inline]
        fn $method<V: Visitor<'de>>(self, $($argument: $type,)* visitor: V) -> Result<V::Value, Self::Error> {
            self.0.$method($($argument,)* $wrapper(visitor))
        }
    )*};
}

type Names = &'static [&'static str];

impl<'de, D: Deserializer<'de>> Deserializer<'de> for Bounded<D> {
    type Error = D::Error;

    scalars! {
        deserialize_bool deserialize_char deserialize_f32 deserialize_f64 deserialize_unit deserialize_identifier
        deserialize_i8 deserialize_i16 deserialize_i32 deserialize_i64 deserialize_i128
        deserialize_u8 deserialize_u16 deserialize_u32 deserialize_u64 deserialize_u128
        deserialize_str deserialize_bytes
    }

    #[inline]
    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, D::Error> {
        self.0.deserialize_str(visitor)
    }

    #[inline]
    fn deserialize_byte_buf<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, D::Error> {
        self.0.deserialize_bytes(visitor)
    }

    compounds! {
        deserialize_any() => Bounded,
        deserialize_ignored_any() => Bounded,
        deserialize_option() => Bounded,
        deserialize_unit_struct(name: &'static str) => Bounded,
        deserialize_newtype_struct(name: &'static str) => Bounded,
        deserialize_tuple(length: usize) => Bounded,
        deserialize_tuple_struct(name: &'static str, length: usize) => Bounded,
        deserialize_struct(name: &'static str, fields: Names) => Bounded,
        deserialize_enum(name: &'static str, variants: Names) => Bounded,
        deserialize_seq() => Collection,
        deserialize_map() => Collection
    }

    #[inline]
    fn is_human_readable(&self) -> bool {
        false
    }
}

impl<'de, V: Visitor<'de>> Visitor<'de> for Bounded<V> {
    type Value = V::Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.expecting(f)
    }

    #[inline]
    fn visit_unit<E: Error>(self) -> Result<V::Value, E> {
        self.0.visit_unit()
    }

    #[inline]
    fn visit_none<E: Error>(self) -> Result<V::Value, E> {
        self.0.visit_none()
    }

    #[inline]
    fn visit_some<D: Deserializer<'de>>(self, deserializer: D) -> Result<V::Value, D::Error> {
        nested(|| self.0.visit_some(Bounded(deserializer)))
    }

    #[inline]
    fn visit_newtype_struct<D: Deserializer<'de>>(self, deserializer: D) -> Result<V::Value, D::Error> {
        self.0.visit_newtype_struct(Bounded(deserializer))
    }

    #[inline]
    fn visit_seq<A: SeqAccess<'de>>(self, fields: A) -> Result<V::Value, A::Error> {
        self.0.visit_seq(Bounded(fields))
    }

    #[inline]
    fn visit_enum<A: EnumAccess<'de>>(self, variant: A) -> Result<V::Value, A::Error> {
        nested(|| self.0.visit_enum(Bounded(variant)))
    }
}

impl<'de, V: Visitor<'de>> Visitor<'de> for Collection<V> {
    type Value = V::Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.expecting(f)
    }

    #[inline]
    fn visit_seq<A: SeqAccess<'de>>(self, items: A) -> Result<V::Value, A::Error> {
        claim_items(items.size_hint().unwrap_or(usize::MAX))?;
        nested(|| self.0.visit_seq(Bounded(items)))
    }

    #[inline]
    fn visit_map<A: MapAccess<'de>>(self, items: A) -> Result<V::Value, A::Error> {
        claim_items(items.size_hint().unwrap_or(usize::MAX))?;
        nested(|| self.0.visit_map(Bounded(items)))
    }
}

impl<'de, S: DeserializeSeed<'de>> DeserializeSeed<'de> for Bounded<S> {
    type Value = S::Value;

    #[inline]
    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<S::Value, D::Error> {
        self.0.deserialize(Bounded(deserializer))
    }
}

impl<'de, A: SeqAccess<'de>> SeqAccess<'de> for Bounded<A> {
    type Error = A::Error;

    #[inline]
    fn next_element_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, A::Error> {
        self.0.next_element_seed(Bounded(seed))
    }

    #[inline]
    fn size_hint(&self) -> Option<usize> {
        self.0.size_hint()
    }
}

impl<'de, A: MapAccess<'de>> MapAccess<'de> for Bounded<A> {
    type Error = A::Error;

    #[inline]
    fn next_key_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, A::Error> {
        self.0.next_key_seed(Bounded(seed))
    }

    #[inline]
    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, A::Error> {
        self.0.next_value_seed(Bounded(seed))
    }
}

impl<'de, A: EnumAccess<'de>> EnumAccess<'de> for Bounded<A> {
    type Error = A::Error;
    type Variant = Bounded<A::Variant>;

    #[inline]
    fn variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<(S::Value, Self::Variant), A::Error> {
        self.0.variant_seed(seed).map(|(name, variant)| (name, Bounded(variant)))
    }
}

impl<'de, A: VariantAccess<'de>> VariantAccess<'de> for Bounded<A> {
    type Error = A::Error;

    #[inline]
    fn unit_variant(self) -> Result<(), A::Error> {
        self.0.unit_variant()
    }

    #[inline]
    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value, A::Error> {
        self.0.newtype_variant_seed(Bounded(seed))
    }

    compounds! {
        tuple_variant(length: usize) => Bounded,
        struct_variant(fields: Names) => Bounded
    }
}
