//! Hashes any serde value, so that equal states have equal hashes even if their encodings differ.
//!
//! - The entries of a map or a `HashSet`, and the fields of a struct, are summed, so their order does not matter. Each
//!   process iterates over a `HashMap` in another order.
//! - `None`, `Some(None)` and `()` have one hash, because the first format cannot tell them apart.
//!
//! Nodes compare the hashes and store them, so a change of this file needs a new data format and protocol version.

use std::fmt;

use serde::ser::{self, Serialize, Serializer};
use twox_hash::XxHash3_64;

use super::BoxError;

/// 2^64 divided by the golden ratio.
const ODD: u64 = 0x9e37_79b9_7f4a_7c15;
/// The hash of the values that are encoded as nil.
const NIL: u64 = 0;
/// The collections that serde presents as sequences, although their order is no part of their value.
const UNORDERED: [&str; 2] = ["HashSet", "BinaryHeap"];

/// Returns the hash of a value. Fails if the value's `Serialize` fails.
pub(crate) fn fingerprint<T: Serialize + ?Sized>(value: &T) -> Result<u64, BoxError> {
    Ok(value.serialize(Hasher::<false>)?)
}

/// Returns a hash that shows whether a value was decoded unchanged.
///
/// It counts each `Some` and the type of each number, by which the variants of an `untagged` enum may differ.
/// It uses the readable form of a type, which has a `SocketAddr`'s scope. It ignores the order
/// of all sequences: no encoding changes that, but a set behind `serialize_with` looks like a sequence.
pub(super) fn exact_hash<T: Serialize + ?Sized>(value: &T) -> Result<u64, BoxError> {
    Ok(value.serialize(Hasher::<true>)?)
}

/// The finalizer of SplitMix64: a permutation that maps zero to zero.
#[inline]
fn mix(mut bits: u64) -> u64 {
    bits = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    bits ^ (bits >> 31)
}

#[inline]
fn pair(first: u64, second: u64) -> u64 {
    mix(mix(first ^ ODD).wrapping_add(second))
}

#[inline]
fn bytes(bytes: &[u8]) -> u64 {
    XxHash3_64::oneshot(bytes)
}

#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct Error(String);

impl ser::Error for Error {
    fn custom<T: fmt::Display>(message: T) -> Error {
        Error(message.to_string())
    }
}

type Hash = Result<u64, Error>;
type Name = &'static str;

struct Hasher<const EXACT: bool>;

/// The hash of a sequence, a map or a struct so far.
#[derive(Default)]
struct Compound<const EXACT: bool> {
    /// The name of the variant, or the kind of the value.
    name: Name,
    hash: u64,
    /// The hash of the key whose value follows.
    key: u64,
}

impl<const EXACT: bool> Compound<EXACT> {
    #[inline]
    fn push<T: Serialize + ?Sized>(&mut self, item: &T) -> Result<(), Error> {
        if EXACT {
            return item.serialize(Hasher::<EXACT>).map(|hash| self.add(hash, 0));
        }
        self.hash = (self.hash.rotate_left(23) ^ item.serialize(Hasher::<EXACT>)?).wrapping_add(1).wrapping_mul(ODD);
        Ok(())
    }

    #[inline]
    fn add(&mut self, key: u64, value: u64) {
        self.hash = self.hash.wrapping_add(pair(key, value));
    }

    #[inline]
    fn finish(self) -> Hash {
        Ok(pair(bytes(self.name.as_bytes()), self.hash))
    }
}

/// Hashes integers by their value, so that a build can widen their type.
macro_rules! integers {
    ($($method:ident $type:ty),*) => {$(
        #[inline]
        fn $method(self, value: $type) -> Hash {
            self.serialize_i128(value.into()).map(|hash| if EXACT { pair(hash, <$type>::MAX as u64) } else { hash })
        }
    )*};
}

/// Begins a compound value, which may belong to a variant.
macro_rules! compounds {
    ($($method:ident($($argument:tt: $type:ty),*) => $name:expr),*) => {$(
        #[inline]
        fn $method(self, $($argument: $type),*) -> Result<Compound<EXACT>, Error> {
            Ok(Compound { name: $name, ..Compound::default() })
        }
    )*};
}

impl<const EXACT: bool> Serializer for Hasher<EXACT> {
    type Ok = u64;
    type Error = Error;
    type SerializeSeq = Compound<EXACT>;
    type SerializeTuple = Compound<EXACT>;
    type SerializeTupleStruct = Compound<EXACT>;
    type SerializeTupleVariant = Compound<EXACT>;
    type SerializeMap = Compound<EXACT>;
    type SerializeStruct = Compound<EXACT>;
    type SerializeStructVariant = Compound<EXACT>;

    integers! {
        serialize_i8 i8, serialize_i16 i16, serialize_i32 i32, serialize_i64 i64,
        serialize_u8 u8, serialize_u16 u16, serialize_u32 u32, serialize_u64 u64
    }

    compounds! {
        serialize_seq(_: Option<usize>) => "[]",
        serialize_tuple(_: usize) => "[]",
        serialize_tuple_struct(_: Name, _: usize) => "[]",
        serialize_tuple_variant(_: Name, _: u32, variant: Name, _: usize) => variant,
        serialize_map(_: Option<usize>) => "{}",
        serialize_struct(_: Name, _: usize) => "{}",
        serialize_struct_variant(_: Name, _: u32, variant: Name, _: usize) => variant
    }

    fn serialize_bool(self, value: bool) -> Hash {
        Ok(pair(1, value.into()))
    }

    #[inline]
    fn serialize_i128(self, value: i128) -> Hash {
        self.serialize_u128(value.cast_unsigned())
    }

    #[inline]
    fn serialize_u128(self, value: u128) -> Hash {
        // The casts take the two halves.
        Ok(pair(2, value as u64 ^ mix((value >> 64) as u64)))
    }

    fn serialize_f32(self, value: f32) -> Hash {
        self.serialize_f64(value.into()).map(|hash| if EXACT { pair(5, hash) } else { hash })
    }

    fn serialize_f64(self, value: f64) -> Hash {
        // The bits of a NaN depend on the processor.
        Ok(if value.is_nan() { ODD } else { pair(3, value.to_bits()) })
    }

    fn serialize_char(self, value: char) -> Hash {
        self.serialize_u32(value.into())
    }

    fn serialize_str(self, value: &str) -> Hash {
        Ok(bytes(value.as_bytes()))
    }

    fn serialize_bytes(self, value: &[u8]) -> Hash {
        Ok(bytes(value))
    }

    fn serialize_none(self) -> Hash {
        Ok(NIL)
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Hash {
        value.serialize(Hasher::<EXACT>).map(|hash| if EXACT { pair(4, hash) } else { hash })
    }

    fn serialize_unit(self) -> Hash {
        Ok(NIL)
    }

    fn serialize_unit_struct(self, _: Name) -> Hash {
        Ok(NIL)
    }

    fn serialize_unit_variant(self, name: Name, index: u32, variant: Name) -> Hash {
        self.serialize_newtype_variant(name, index, variant, &())
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, _: Name, value: &T) -> Hash {
        value.serialize(Hasher::<EXACT>)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(self, _: Name, _: u32, variant: Name, value: &T) -> Hash {
        Ok(pair(bytes(variant.as_bytes()), value.serialize(Hasher::<EXACT>)?))
    }

    fn collect_seq<I: IntoIterator<Item: Serialize>>(self, items: I) -> Hash {
        let (mut all, name) = (Compound::<EXACT> { name: "[]", ..Compound::default() }, std::any::type_name::<I>());
        let collection = name.split('<').next().unwrap_or(name);
        if UNORDERED.iter().any(|unordered| collection.ends_with(unordered)) {
            items.into_iter().try_for_each(|item| item.serialize(Hasher::<EXACT>).map(|hash| all.add(hash, 0)))?;
        } else {
            items.into_iter().try_for_each(|item| all.push(&item))?;
        }
        all.finish()
    }

    fn is_human_readable(&self) -> bool {
        EXACT
    }
}

macro_rules! sequences {
    ($($trait:ident $method:ident),*) => {$(
        impl<const EXACT: bool> ser::$trait for Compound<EXACT> {
            type Ok = u64;
            type Error = Error;

            fn $method<T: Serialize + ?Sized>(&mut self, item: &T) -> Result<(), Error> {
                self.push(item)
            }

            fn end(self) -> Hash {
                self.finish()
            }
        }
    )*};
}

sequences! {
    SerializeSeq serialize_element, SerializeTuple serialize_element,
    SerializeTupleStruct serialize_field, SerializeTupleVariant serialize_field
}

macro_rules! structs {
    ($($trait:ident),*) => {$(
        impl<const EXACT: bool> ser::$trait for Compound<EXACT> {
            type Ok = u64;
            type Error = Error;

            fn serialize_field<T: Serialize + ?Sized>(&mut self, name: Name, value: &T) -> Result<(), Error> {
                value.serialize(Hasher::<EXACT>).map(|hash| self.add(bytes(name.as_bytes()), hash))
            }

            fn end(self) -> Hash {
                self.finish()
            }
        }
    )*};
}

structs!(SerializeStruct, SerializeStructVariant);

impl<const EXACT: bool> ser::SerializeMap for Compound<EXACT> {
    type Ok = u64;
    type Error = Error;

    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Result<(), Error> {
        key.serialize(Hasher::<EXACT>).map(|hash| self.key = hash)
    }

    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        value.serialize(Hasher::<EXACT>).map(|hash| self.add(self.key, hash))
    }

    fn end(self) -> Hash {
        self.finish()
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet, BinaryHeap, HashMap, HashSet};

    use serde::Serialize;

    fn of(value: impl Serialize) -> u64 {
        super::fingerprint(&value).unwrap()
    }

    #[test]
    fn unordered_collections_have_one_hash() {
        let hashes = |numbers: Vec<u32>| {
            let map: HashMap<_, _> = numbers.iter().map(|number| (*number, HashSet::from([1, 2, *number]))).collect();
            (of(map), of(HashSet::<_>::from_iter(&numbers)), of(BinaryHeap::from(numbers)))
        };
        assert_eq!(hashes((0..100).collect()), hashes((0..100).rev().collect()));
    }

    #[test]
    fn a_build_can_reorder_and_widen_fields() {
        #[derive(Serialize)]
        struct Old {
            name: &'static str,
            count: i8,
        }
        #[derive(Serialize)]
        struct New {
            count: i64,
            name: &'static str,
        }
        assert_eq!(of(Old { name: "a", count: -1 }), of(New { name: "a", count: -1 }));
    }

    #[test]
    fn values_with_one_encoding_have_one_hash() {
        assert_eq!([of(Some(None::<u8>)), of(Some(()))], [of(None::<u8>); 2]);
    }

    #[test]
    fn different_values_have_different_hashes() {
        let map = |pairs: &[(u8, u8)]| of(BTreeMap::from_iter(pairs.iter().copied()));
        let lists: [&[&[u8]]; 8] =
            [&[], &[&[]], &[&[], &[]], &[&[0]], &[&[1, 2]], &[&[2, 1]], &[&[1], &[2]], &[&[1, 2], &[]]];
        let mut hashes = lists.map(|list| of(Vec::from_iter(list.iter().map(|it| it.to_vec())))).to_vec();
        hashes.extend([map(&[(1, 1)]), map(&[(1, 2), (3, 4)]), map(&[(1, 4), (3, 2)]), map(&[(2, 1), (4, 3)])]);
        hashes.extend([of(Ok::<u8, u8>(1)), of(Err::<u8, u8>(1)), of(-1), of(u64::MAX), of("a"), of(0.5)]);
        hashes.extend([of(()), of(0), of(0.0), of(false), of(true), of(1), of(""), map(&[])]);
        hashes.extend([
            of(vec![HashSet::from([1]), HashSet::from([2])]),
            of(vec![HashSet::from([2]), HashSet::from([1])]),
        ]);
        assert_eq!(BTreeSet::from_iter(&hashes).len(), hashes.len(), "{hashes:?}");
    }
}
