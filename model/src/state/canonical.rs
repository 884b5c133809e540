//! Canonical bytes: a serde format with exactly one serialisation for each value, so that all nodes compute the same hashes and
//! sizes. It is used to hash the replicated state (rule P24 in docs/internals/protocol.md), to recognise a retried request (rule P25) and
//! to measure the size of the stored events (rule P26).
//!
//! Integers are little-endian and of fixed width. Text, sequences and maps begin with their length. An `Option` begins with one
//! tag byte. An enum begins with the number of its variant. The fields of a struct follow in order, as [`Format`] says.
//!
//! A field that a later release adds is skipped while it has its default value (see `is_zero`), so that older values keep their
//! bytes. Any other change to a hashed type, including the order or the serde name of a field, needs a new cluster version (rule
//! P22).

use aws_lc_rs::digest::{Context, SHA256};
use serde::ser::{self, Serialize};

use crate::migration::OldRule;

/// How the fields of a struct are written. Its number is the first byte of every encoding.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[repr(u8)]
pub enum Format {
    /// Only the values. If a type has two fields that can be skipped, different values can have the same bytes.
    #[default]
    Untagged = 1,
    /// Each field that is present follows its name, and a zero ends the struct.
    Tagged = 2,
}

impl Format {
    /// The format in which a cluster of this version hashes its rows and requests.
    #[must_use]
    pub const fn of_cluster_version(version: u32) -> Self {
        if OldRule::UntaggedHashes.holds_at(version) { Self::Untagged } else { Self::Tagged }
    }

    /// Encodes a value as canonical bytes.
    #[must_use]
    pub fn to_bytes(self, value: &impl Serialize) -> Vec<u8> {
        let mut out = Vec::with_capacity(1024);
        out.push(self as u8);
        // This serializer fails only for unsupported types, never for particular values. Callers pass only supported types.
        let encoded = value.serialize(&mut Encoder { out: &mut out, format: self });
        debug_assert!(encoded.is_ok(), "{encoded:?}");
        out
    }

    /// SHA-256 over the canonical bytes.
    #[must_use]
    pub fn hash(self, value: &impl Serialize) -> [u8; 32] {
        sha256([&self.to_bytes(value)])
    }
}

/// The bytes of a value that must be the same in every cluster version, such as an event of the audit chain. They are
/// [`Format::Untagged`], so only the value's very last field may be one that can be skipped.
#[must_use]
pub fn to_bytes(value: &impl Serialize) -> Vec<u8> {
    Format::Untagged.to_bytes(value)
}

/// Whether `value` is its type's default, such as zero. Fields that were added in a later release use this with
/// `skip_serializing_if`, so that values stored before that release keep their hashes.
pub(crate) fn is_zero<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// SHA-256 over [`to_bytes`], for ids and keys that are derived from other values.
#[must_use]
pub fn hash(value: &impl Serialize) -> [u8; 32] {
    Format::Untagged.hash(value)
}

/// SHA-256 over the concatenated parts.
pub(crate) fn sha256<const N: usize>(parts: [&[u8]; N]) -> [u8; 32] {
    let mut context = Context::new(&SHA256);
    parts.iter().for_each(|part| context.update(part));
    let mut hash = [0; 32];
    hash.copy_from_slice(context.finish().as_ref());
    hash
}

#[derive(Debug)]
struct Encoder<'a> {
    out: &'a mut Vec<u8>,
    format: Format,
}

/// The error for a type that this format does not support.
#[derive(Debug, thiserror::Error)]
#[error("no canonical form: {0}")]
struct NotCanonical(String);

impl ser::Error for NotCanonical {
    fn custom<T: std::fmt::Display>(message: T) -> Self {
        Self(message.to_string())
    }
}

impl Encoder<'_> {
    fn write_length(&mut self, length: usize) {
        self.out.extend_from_slice(&(length as u64).to_le_bytes());
    }

    fn write_tag(&mut self, name: &str) -> Result<(), NotCanonical> {
        if self.format == Format::Tagged {
            self.out
                .push(u8::try_from(name.len()).map_err(|_| NotCanonical(format!("the long name {name}")))?);
            self.out.extend_from_slice(name.as_bytes());
        }
        Ok(())
    }

    /// `name` is a text. Both it and a tag begin with their length, but a tag keeps only the first byte of that.
    fn write_key_as_tag<T: Serialize + ?Sized>(&mut self, name: &T) -> Result<(), NotCanonical> {
        if self.format == Format::Tagged {
            let start = self.out.len();
            name.serialize(&mut *self)?;
            self.out.drain(start + 1..start + size_of::<u64>());
        }
        Ok(())
    }

    fn write_known_length(&mut self, length: Option<usize>) -> Result<(), NotCanonical> {
        let length = length.ok_or_else(|| NotCanonical("a sequence of unknown length".into()))?;
        self.write_length(length);
        Ok(())
    }
}

/// Defines the serde methods for integers.
macro_rules! integer_methods {
    ($($method:ident $type:ty,)*) => {
        $(fn $method(self, value: $type) -> Result<(), NotCanonical> {
            self.out.extend_from_slice(&value.to_le_bytes());
            Ok(())
        })*
    };
}

impl<'e, 'o> ser::Serializer for &'e mut Encoder<'o> {
    type Ok = ();
    type Error = NotCanonical;
    type SerializeSeq = Self;
    type SerializeTuple = Self;
    type SerializeTupleStruct = Self;
    type SerializeTupleVariant = Self;
    type SerializeMap = Entries<'e, 'o>;
    type SerializeStruct = Self;
    type SerializeStructVariant = Self;

    integer_methods! {
        serialize_i8 i8, serialize_i16 i16, serialize_i32 i32, serialize_i64 i64,
        serialize_u8 u8, serialize_u16 u16, serialize_u32 u32, serialize_u64 u64,
    }

    fn is_human_readable(&self) -> bool {
        false
    }

    fn serialize_bool(self, value: bool) -> Result<(), NotCanonical> {
        self.out.push(u8::from(value));
        Ok(())
    }

    fn serialize_f32(self, _: f32) -> Result<(), NotCanonical> {
        Err(NotCanonical("a float".into()))
    }

    fn serialize_f64(self, _: f64) -> Result<(), NotCanonical> {
        Err(NotCanonical("a float".into()))
    }

    fn serialize_char(self, value: char) -> Result<(), NotCanonical> {
        self.serialize_u32(value.into())
    }

    fn serialize_str(self, value: &str) -> Result<(), NotCanonical> {
        self.serialize_bytes(value.as_bytes())
    }

    fn serialize_bytes(self, value: &[u8]) -> Result<(), NotCanonical> {
        self.write_length(value.len());
        self.out.extend_from_slice(value);
        Ok(())
    }

    fn serialize_none(self) -> Result<(), NotCanonical> {
        self.serialize_bool(false)
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<(), NotCanonical> {
        self.out.push(1);
        value.serialize(self)
    }

    fn serialize_unit(self) -> Result<(), NotCanonical> {
        Ok(())
    }

    fn serialize_unit_struct(self, _: &'static str) -> Result<(), NotCanonical> {
        Ok(())
    }

    fn serialize_unit_variant(
        self,
        _: &'static str,
        index: u32,
        _: &'static str,
    ) -> Result<(), NotCanonical> {
        self.serialize_u32(index)
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(
        self,
        _: &'static str,
        value: &T,
    ) -> Result<(), NotCanonical> {
        value.serialize(self)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: &'static str,
        index: u32,
        _: &'static str,
        value: &T,
    ) -> Result<(), NotCanonical> {
        self.out.extend_from_slice(&index.to_le_bytes());
        value.serialize(self)
    }

    fn serialize_seq(self, length: Option<usize>) -> Result<Self, NotCanonical> {
        self.write_known_length(length)?;
        Ok(self)
    }

    fn serialize_tuple(self, _: usize) -> Result<Self, NotCanonical> {
        Ok(self)
    }

    fn serialize_tuple_struct(self, _: &'static str, _: usize) -> Result<Self, NotCanonical> {
        Ok(self)
    }

    fn serialize_tuple_variant(
        self,
        _: &'static str,
        index: u32,
        _: &'static str,
        _: usize,
    ) -> Result<Self, NotCanonical> {
        self.out.extend_from_slice(&index.to_le_bytes());
        Ok(self)
    }

    fn serialize_map(self, length: Option<usize>) -> Result<Entries<'e, 'o>, NotCanonical> {
        let Some(length) = length else { return Ok(Entries::Fields(self)) };
        self.write_length(length);
        Ok(Entries::Map(self))
    }

    fn serialize_struct(self, _: &'static str, _: usize) -> Result<Self, NotCanonical> {
        Ok(self)
    }

    fn serialize_struct_variant(
        self,
        _: &'static str,
        index: u32,
        _: &'static str,
        _: usize,
    ) -> Result<Self, NotCanonical> {
        self.out.extend_from_slice(&index.to_le_bytes());
        Ok(self)
    }
}

/// Implements the serde traits for sequences and tuples. Their elements are written one after the other.
macro_rules! impl_for_elements {
    ($($trait:ident :: $method:ident,)*) => {
        $(impl ser::$trait for &mut Encoder<'_> {
            type Ok = ();
            type Error = NotCanonical;

            fn $method<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), NotCanonical> {
                value.serialize(&mut **self)
            }

            fn end(self) -> Result<(), NotCanonical> {
                Ok(())
            }
        })*
    };
}

impl_for_elements! {
    SerializeSeq::serialize_element,
    SerializeTuple::serialize_element,
    SerializeTupleStruct::serialize_field,
    SerializeTupleVariant::serialize_field,
}

/// Implements the serde traits for values with named fields. Every field is tagged, because serde does not say which of those
/// that are present could have been skipped.
macro_rules! impl_for_named_fields {
    ($($trait:ident,)*) => {
        $(impl ser::$trait for &mut Encoder<'_> {
            type Ok = ();
            type Error = NotCanonical;

            fn serialize_field<T: Serialize + ?Sized>(&mut self, name: &'static str, value: &T) -> Result<(), NotCanonical> {
                self.write_tag(name)?;
                value.serialize(&mut **self)
            }

            fn end(self) -> Result<(), NotCanonical> {
                self.write_tag("")
            }
        })*
    };
}

impl_for_named_fields! { SerializeStruct, SerializeStructVariant, }

/// Serde presents a struct that has a `flatten` field as a map of unknown length. It gets the bytes of a struct with all of those
/// fields, so a type can group adjacent fields without changing its hash.
enum Entries<'e, 'o> {
    Map(&'e mut Encoder<'o>),
    Fields(&'e mut Encoder<'o>),
}

impl ser::SerializeMap for Entries<'_, '_> {
    type Ok = ();
    type Error = NotCanonical;

    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Result<(), NotCanonical> {
        match self {
            Self::Map(encoder) => key.serialize(&mut **encoder),
            Self::Fields(encoder) => encoder.write_key_as_tag(key),
        }
    }

    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), NotCanonical> {
        let (Self::Map(encoder) | Self::Fields(encoder)) = self;
        value.serialize(&mut **encoder)
    }

    fn end(self) -> Result<(), NotCanonical> {
        match self {
            Self::Map(_) => Ok(()),
            Self::Fields(encoder) => encoder.write_tag(""),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[derive(serde::Serialize)]
    enum Sample {
        Unit,
        Newtype(u16),
        Struct { a: Option<u8> },
    }

    #[test]
    fn values_encode_to_the_expected_bytes() {
        assert_eq!(to_bytes(&"ab"), [1, 2, 0, 0, 0, 0, 0, 0, 0, b'a', b'b']);
        assert_eq!(to_bytes(&Sample::Unit), [1, 0, 0, 0, 0]);
        assert_eq!(to_bytes(&Sample::Newtype(258)), [1, 1, 0, 0, 0, 2, 1]);
        assert_eq!(to_bytes(&Sample::Struct { a: Some(7) }), [1, 2, 0, 0, 0, 1, 7]);
        assert_eq!(to_bytes(&Sample::Struct { a: None }), [1, 2, 0, 0, 0, 0]);
    }

    #[test]
    fn adjacent_strings_are_encoded_unambiguously() {
        assert_ne!(to_bytes(&("ab", "c")), to_bytes(&("a", "bc")));
        assert_ne!(to_bytes(&vec!["a"]), to_bytes(&vec!["a", ""]));
        let map = BTreeMap::from([("k", "v")]);
        assert_ne!(to_bytes(&map), to_bytes(&BTreeMap::from([("kv", "")])));
    }

    #[derive(serde::Serialize)]
    struct Older {
        a: u8,
    }

    #[derive(serde::Serialize)]
    struct Newer {
        #[serde(skip_serializing_if = "is_zero")]
        before: u8,
        a: u8,
        #[serde(skip_serializing_if = "is_zero")]
        z: u8,
    }

    #[test]
    fn p22_flattening_a_group_of_fields_keeps_the_bytes() {
        #[derive(serde::Serialize)]
        struct Grouped {
            before: u8,
            #[serde(flatten)]
            group: Older,
            z: u8,
        }
        for format in [Format::Untagged, Format::Tagged] {
            assert_eq!(
                format.to_bytes(&Grouped { before: 1, group: Older { a: 0 }, z: 9 }),
                format.to_bytes(&Newer { before: 1, a: 0, z: 9 })
            );
        }
    }

    #[test]
    fn p22_a_new_field_changes_the_bytes_only_where_it_is_set() {
        for format in [Format::Untagged, Format::Tagged] {
            assert_eq!(format.to_bytes(&Newer { before: 0, a: 7, z: 0 }), format.to_bytes(&Older { a: 7 }));
        }
        assert_eq!(Format::Tagged.to_bytes(&Newer { before: 0, a: 7, z: 9 }), [2, 1, b'a', 7, 1, b'z', 9, 0]);
    }
}
