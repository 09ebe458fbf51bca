//! Reads a serde value from [tags](tag). It allocates only for bytes that it has read, whatever a length claims.

use std::io::{BufRead, Read};

use serde::de::value::{MapAccessDeserializer, StrDeserializer};
use serde::de::{DeserializeOwned, DeserializeSeed, MapAccess, SeqAccess, Visitor};
use serde::{Deserializer, forward_to_deserialize_any};

use super::tag::{self, DEPTH_MAX, Error};

pub(super) fn read<T: DeserializeOwned>(from: impl BufRead) -> Result<T, Error> {
    let mut decoder = Decoder { from, depth: 0 };
    decoder.expect(tag::BEGIN)?;
    T::deserialize(&mut decoder)
}

struct Decoder<R> {
    from: R,
    depth: usize,
}

fn truncated() -> Error {
    Error::new("the value is truncated")
}

impl<R: BufRead> Decoder<R> {
    fn peek(&mut self) -> Result<u8, Error> {
        self.from.fill_buf().map_err(Error::new)?.first().copied().ok_or_else(truncated)
    }

    fn next(&mut self) -> Result<u8, Error> {
        self.peek().inspect(|_| self.from.consume(1))
    }

    fn expect(&mut self, tag: u8) -> Result<(), Error> {
        if self.next()? == tag { Ok(()) } else { Err(Error::new("the value has more items than its type")) }
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], Error> {
        let mut bytes = [0; N];
        self.from.read_exact(&mut bytes).map(|()| bytes).map_err(Error::new)
    }

    fn number<T: TryFrom<u128>>(&mut self) -> Result<T, Error> {
        let (mut number, too_large) = (0, || Error::new("a number is too large"));
        for shift in (0..u128::BITS).step_by(7) {
            let byte = self.next()?;
            number |= u128::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return T::try_from(number).map_err(|_| too_large());
            }
        }
        Err(too_large())
    }

    fn bytes<T>(&mut self, visit: impl FnOnce(&[u8]) -> Result<T, Error>) -> Result<T, Error> {
        let length: usize = self.number()?;
        if let Some(buffered) = self.from.fill_buf().map_err(Error::new)?.get(..length) {
            return visit(buffered).inspect(|_| self.from.consume(length));
        }
        let mut bytes = Vec::new();
        let count = self.from.by_ref().take(length as u64).read_to_end(&mut bytes).map_err(Error::new)?;
        if count == length { visit(&bytes) } else { Err(truncated()) }
    }

    fn text<T>(&mut self, visit: impl FnOnce(&str) -> Result<T, Error>) -> Result<T, Error> {
        self.bytes(|bytes| visit(str::from_utf8(bytes).map_err(Error::new)?))
    }

    fn nested<T>(&mut self, visit: impl FnOnce(&mut Self) -> Result<T, Error>) -> Result<T, Error> {
        if self.depth == DEPTH_MAX {
            return Err(Error::too_deep(DEPTH_MAX));
        }
        self.depth += 1;
        visit(self).inspect(|_| self.depth -= 1)
    }

    fn compound<T>(&mut self, visit: impl FnOnce(&mut Self) -> Result<T, Error>) -> Result<T, Error> {
        let value = self.nested(visit)?;
        self.expect(tag::END).map(|()| value)
    }

    /// Reads a value that contains no other. It has a function of its own to keep the frames of the recursion small.
    fn scalar<'de, V: Visitor<'de>>(&mut self, tag: u8, visitor: V) -> Result<V::Value, Error> {
        match tag {
            ..tag::UNIT => visitor.visit_u64(tag.into()),
            tag::UNIT => visitor.visit_unit(),
            tag::NONE => visitor.visit_none(),
            tag::FALSE | tag::TRUE => visitor.visit_bool(tag == tag::TRUE),
            tag::UNSIGNED => {
                let number: u128 = self.number()?;
                if let Ok(short) = number.try_into() { visitor.visit_u64(short) } else { visitor.visit_u128(number) }
            }
            tag::NEGATIVE => {
                let number = !self.number::<i128>()?;
                if let Ok(short) = number.try_into() { visitor.visit_i64(short) } else { visitor.visit_i128(number) }
            }
            tag::F32 => visitor.visit_f32(f32::from_le_bytes(self.array()?)),
            tag::F64 => visitor.visit_f64(f64::from_le_bytes(self.array()?)),
            tag::STRING => self.text(|text| visitor.visit_str(text)),
            tag::BYTES => self.bytes(|bytes| visitor.visit_bytes(bytes)),
            _ => Err(Error::new(format_args!("no value begins with the byte {tag:#x}"))),
        }
    }
}

impl<'de, R: BufRead> Deserializer<'de> for &mut Decoder<R> {
    type Error = Error;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.next()? {
            tag::SOME => self.nested(|it| visitor.visit_some(it)),
            tag::SEQUENCE => self.compound(|it| visitor.visit_seq(it)),
            tag::MAP => self.compound(|it| visitor.visit_map(it)),
            tag => self.scalar(tag, visitor),
        }
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.peek()? {
            tag::SOME | tag::NONE | tag::UNIT => self.deserialize_any(visitor),
            _ => visitor.visit_some(self),
        }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, _: &str, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_enum<V: Visitor<'de>>(self, _: &str, _: &[&str], visitor: V) -> Result<V::Value, Error> {
        match self.next()? {
            tag::STRING => self.text(|name| visitor.visit_enum(StrDeserializer::new(name))),
            tag::MAP => self.compound(|it| visitor.visit_enum(MapAccessDeserializer::new(it))),
            _ => Err(Error::new("the value is no variant of an enum")),
        }
    }

    forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf unit unit_struct seq tuple
        tuple_struct map struct identifier ignored_any
    }
}

impl<'de, R: BufRead> SeqAccess<'de> for Decoder<R> {
    type Error = Error;

    fn next_element_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, Error> {
        if self.peek()? == tag::END { Ok(None) } else { seed.deserialize(self).map(Some) }
    }
}

impl<'de, R: BufRead> MapAccess<'de> for Decoder<R> {
    type Error = Error;

    fn next_key_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, Error> {
        self.next_element_seed(seed)
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, Error> {
        seed.deserialize(self)
    }
}
