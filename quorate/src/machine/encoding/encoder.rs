//! Writes a serde value as [tags](tag).

use std::io::Write;

use serde::{Serialize, Serializer, ser};

use super::tag::{self, Error};

type Written = Result<(), Error>;
type Name = &'static str;

pub(super) fn write(value: &impl Serialize, to: impl Write, depth_max: usize) -> Written {
    let mut encoder = Encoder { to, options: 0, depth: 0, depth_max };
    encoder.tag(tag::BEGIN)?;
    value.serialize(&mut encoder)
}

struct Encoder<W> {
    to: W,
    /// The number of `Some`s around the next value.
    options: usize,
    depth: usize,
    depth_max: usize,
}

impl<W: Write> Encoder<W> {
    fn put(&mut self, bytes: &[u8]) -> Written {
        self.to.write_all(bytes).map_err(Error::new)
    }

    fn tag(&mut self, tag: u8) -> Written {
        self.options = 0;
        self.put(&[tag])
    }

    fn nil(&mut self, tag: u8) -> Written {
        self.check_depth(self.options)?;
        (0..self.options).try_for_each(|_| self.tag(tag::SOME))?;
        self.tag(tag)
    }

    fn number(&mut self, tag: u8, mut number: u128) -> Written {
        self.tag(tag)?;
        // The casts take the lowest bits.
        while number >= 0x80 {
            self.put(&[number as u8 | 0x80])?;
            number >>= 7;
        }
        self.put(&[number as u8])
    }

    fn check_depth(&self, added: usize) -> Written {
        if self.depth + added > self.depth_max { Err(Error::too_deep(self.depth_max)) } else { Ok(()) }
    }

    fn open(&mut self, tag: u8) -> Result<&mut Self, Error> {
        self.check_depth(1)?;
        self.depth += 1;
        self.tag(tag).map(|()| self)
    }

    fn open_variant(&mut self, variant: Name) -> Result<&mut Self, Error> {
        self.open(tag::MAP)?.serialize_str(variant).map(|()| self)
    }

    fn close(&mut self, levels: usize) -> Written {
        self.depth -= levels;
        (0..levels).try_for_each(|_| self.tag(tag::END))
    }
}

/// Defines methods of the serializer, each as one expression.
macro_rules! methods {
    ($self:ident -> $output:ty; $($method:ident($($argument:tt: $type:ty),*) => $body:expr;)*) => {$(
        fn $method($self, $($argument: $type),*) -> Result<$output, Error> {
            $body
        }
    )*};
}

impl<W: Write> Serializer for &mut Encoder<W> {
    type Ok = ();
    type Error = Error;
    type SerializeSeq = Self;
    type SerializeTuple = Self;
    type SerializeTupleStruct = Self;
    type SerializeTupleVariant = Self;
    type SerializeMap = Self;
    type SerializeStruct = Self;
    type SerializeStructVariant = Self;

    methods! {
        self -> ();
        serialize_bool(value: bool) => self.tag(if value { tag::TRUE } else { tag::FALSE });
        serialize_i8(value: i8) => self.serialize_i128(value.into());
        serialize_i16(value: i16) => self.serialize_i128(value.into());
        serialize_i32(value: i32) => self.serialize_i128(value.into());
        serialize_i64(value: i64) => self.serialize_i128(value.into());
        serialize_u8(value: u8) => self.serialize_u128(value.into());
        serialize_u16(value: u16) => self.serialize_u128(value.into());
        serialize_u32(value: u32) => self.serialize_u128(value.into());
        serialize_u64(value: u64) => self.serialize_u128(value.into());
        serialize_f32(value: f32) => self.tag(tag::F32).and_then(|()| self.put(&value.to_le_bytes()));
        serialize_f64(value: f64) => self.tag(tag::F64).and_then(|()| self.put(&value.to_le_bytes()));
        serialize_char(value: char) => self.serialize_str(value.encode_utf8(&mut [0; 4]));
        serialize_str(text: &str) => self.number(tag::STRING, text.len() as u128).and_then(|()| self.put(text.as_bytes()));
        serialize_bytes(bytes: &[u8]) => self.number(tag::BYTES, bytes.len() as u128).and_then(|()| self.put(bytes));
        serialize_none() => self.nil(tag::NONE);
        serialize_unit() => self.nil(tag::UNIT);
        serialize_unit_struct(_: Name) => self.nil(tag::UNIT);
        serialize_unit_variant(_: Name, _: u32, variant: Name) => self.serialize_str(variant);
    }

    methods! {
        self -> Self;
        serialize_seq(_: Option<usize>) => self.open(tag::SEQUENCE);
        serialize_tuple(_: usize) => self.open(tag::SEQUENCE);
        serialize_tuple_struct(_: Name, _: usize) => self.open(tag::SEQUENCE);
        serialize_tuple_variant(_: Name, _: u32, variant: Name, _: usize) => self.open_variant(variant)?.open(tag::SEQUENCE);
        serialize_map(_: Option<usize>) => self.open(tag::MAP);
        serialize_struct(_: Name, _: usize) => self.open(tag::MAP);
        serialize_struct_variant(_: Name, _: u32, variant: Name, _: usize) => self.open_variant(variant)?.open(tag::MAP);
    }

    fn serialize_i128(self, value: i128) -> Written {
        let bits = value.cast_unsigned();
        if value < 0 { self.number(tag::NEGATIVE, !bits) } else { self.serialize_u128(bits) }
    }

    fn serialize_u128(self, value: u128) -> Written {
        match u8::try_from(value) {
            Ok(small @ ..tag::UNIT) => self.tag(small),
            _ => self.number(tag::UNSIGNED, value),
        }
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Written {
        self.options += 1;
        value.serialize(self)
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, _: Name, value: &T) -> Written {
        value.serialize(self)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(self, _: Name, _: u32, variant: Name, value: &T) -> Written {
        value.serialize(self.open_variant(variant)?)?;
        self.close(1)
    }
}

/// Implements the traits of compound values, each with the number of levels that its end closes.
macro_rules! compounds {
    ($($trait:ident $levels:literal $($method:ident($($name:ident)?))+;)*) => {$(
        impl<W: Write> ser::$trait for &mut Encoder<W> {
            type Ok = ();
            type Error = Error;

            $(fn $method<T: Serialize + ?Sized>(&mut self, $($name: Name,)? value: &T) -> Written {
                $(self.serialize_str($name)?;)?
                value.serialize(&mut **self)
            })+

            fn end(self) -> Written {
                self.close($levels)
            }
        }
    )*};
}

compounds! {
    SerializeSeq 1 serialize_element();
    SerializeTuple 1 serialize_element();
    SerializeTupleStruct 1 serialize_field();
    SerializeTupleVariant 2 serialize_field();
    SerializeMap 1 serialize_key() serialize_value();
    SerializeStruct 1 serialize_field(name);
    SerializeStructVariant 2 serialize_field(name);
}
