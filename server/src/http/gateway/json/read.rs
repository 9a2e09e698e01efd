//! Single-pass JSON to protobuf parser that matches Go's `protojson` as etcd's gateway uses it.
//! Unknown fields are skipped whatever they contain, a duplicate field is rejected under either of
//! its names, and numbers may be quoted.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::fmt::{self, Formatter};

use base64::Engine as _;
use base64::alphabet::{self, Alphabet};
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use bytes::Bytes;
use prost_reflect::{DynamicMessage, FieldDescriptor, Kind, MessageDescriptor, Value as Field};
use serde::de::{DeserializeSeed, Deserializer, Error, IgnoredAny, MapAccess, SeqAccess, Visitor};

/// 2^53, above which an `f64` no longer identifies a unique integer.
const EXACT_MAX: f64 = 9_007_199_254_740_992.0;

/// Parses one JSON object as a message. Rejects nesting deeper than 128 levels.
pub fn message(shape: &MessageDescriptor, json: &[u8]) -> Result<DynamicMessage, String> {
    let mut reader = serde_json::Deserializer::from_slice(json);
    let read = Message(shape).deserialize(&mut reader);
    read.map_err(|error| error.to_string())
}

struct Message<'a>(&'a MessageDescriptor);

impl<'de> DeserializeSeed<'de> for Message<'_> {
    type Value = DynamicMessage;

    fn deserialize<D: Deserializer<'de>>(self, from: D) -> Result<DynamicMessage, D::Error> {
        from.deserialize_map(self)
    }
}

impl<'de> Visitor<'de> for Message<'_> {
    type Value = DynamicMessage;

    fn expecting(&self, to: &mut Formatter<'_>) -> fmt::Result {
        write!(to, "a {} object", self.0.name())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut members: A) -> Result<DynamicMessage, A::Error> {
        let mut message = DynamicMessage::new(self.0.clone());
        let mut seen = BTreeSet::new();
        while let Some(name) = members.next_key::<Cow<'de, str>>()? {
            let by_name = self.0.get_field_by_name(&name);
            let Some(field) = by_name.or_else(|| self.0.get_field_by_json_name(&name)) else {
                members.next_value::<IgnoredAny>()?;
                continue;
            };
            if !seen.insert(field.number()) {
                return Err(A::Error::custom(format!("duplicate field {name:?}")));
            }
            // `null` leaves the field unset.
            let named = |error| A::Error::custom(format!("{name}: {error}"));
            let value = members.next_value_seed(Member(&field)).map_err(named)?;
            let Some(value) = value else { continue };
            if let Some(one_of) = field.containing_oneof()
                && one_of.fields().any(|other| message.has_field(&other))
            {
                let text = format!("oneof {} is already set", one_of.full_name());
                return Err(A::Error::custom(text));
            }
            message.set_field(&field, value);
        }
        Ok(message)
    }
}

/// Deserializes a field's value: a list, a single value or null.
struct Member<'a>(&'a FieldDescriptor);

impl<'de> DeserializeSeed<'de> for Member<'_> {
    type Value = Option<Field>;

    fn deserialize<D: Deserializer<'de>>(self, from: D) -> Result<Self::Value, D::Error> {
        from.deserialize_option(self)
    }
}

impl<'de> Visitor<'de> for Member<'_> {
    type Value = Option<Field>;

    fn expecting(&self, to: &mut Formatter<'_>) -> fmt::Result {
        to.write_str("the value of a field")
    }

    fn visit_none<E: Error>(self) -> Result<Self::Value, E> {
        Ok(None)
    }

    fn visit_unit<E: Error>(self) -> Result<Self::Value, E> {
        Ok(None)
    }

    fn visit_some<D: Deserializer<'de>>(self, from: D) -> Result<Self::Value, D::Error> {
        let kind = self.0.kind();
        if self.0.is_list() {
            return from.deserialize_seq(List(&kind)).map(Some);
        }
        Single(&kind).deserialize(from)
    }
}

struct List<'a>(&'a Kind);

impl<'de> Visitor<'de> for List<'_> {
    type Value = Field;

    fn expecting(&self, to: &mut Formatter<'_>) -> fmt::Result {
        to.write_str("a list")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut elements: A) -> Result<Field, A::Error> {
        let mut list = Vec::new();
        while let Some(element) = elements.next_element_seed(Single(self.0))? {
            list.extend(element);
        }
        Ok(Field::List(list))
    }
}

/// Deserializes one value. An unknown enum name yields `None` and is ignored like an unknown field.
struct Single<'a>(&'a Kind);

impl<'de> DeserializeSeed<'de> for Single<'_> {
    type Value = Option<Field>;

    fn deserialize<D: Deserializer<'de>>(self, from: D) -> Result<Self::Value, D::Error> {
        if let Kind::Message(shape) = self.0 {
            let message = Message(shape).deserialize(from)?;
            return Ok(Some(Field::Message(message)));
        }
        from.deserialize_any(self)
    }
}

impl Single<'_> {
    fn number<E: Error>(&self, number: i128) -> Result<Field, E> {
        let out_of_range = || E::custom(format!("{number} is out of range"));
        match self.0 {
            Kind::Int32 => i32::try_from(number).ok().map(Field::I32),
            Kind::Int64 => i64::try_from(number).ok().map(Field::I64),
            Kind::Uint32 => u32::try_from(number).ok().map(Field::U32),
            Kind::Uint64 => u64::try_from(number).ok().map(Field::U64),
            Kind::Enum(_) => i32::try_from(number).ok().map(Field::EnumNumber),
            _ => return Err(E::invalid_type(unexpected("a number"), self)),
        }
        .ok_or_else(out_of_range)
    }

    fn takes_numbers(&self) -> bool {
        matches!(
            self.0,
            Kind::Int32 | Kind::Int64 | Kind::Uint32 | Kind::Uint64
        )
    }
}

fn unexpected(what: &'static str) -> serde::de::Unexpected<'static> {
    serde::de::Unexpected::Other(what)
}

impl<'de> Visitor<'de> for Single<'_> {
    type Value = Option<Field>;

    fn expecting(&self, to: &mut Formatter<'_>) -> fmt::Result {
        to.write_str(match self.0 {
            Kind::Bool => "a bool",
            Kind::String => "a string",
            Kind::Bytes => "base64",
            Kind::Enum(_) => "a name or a number",
            _ => "an integer in range",
        })
    }

    fn visit_bool<E: Error>(self, value: bool) -> Result<Self::Value, E> {
        match self.0 {
            Kind::Bool => Ok(Some(Field::Bool(value))),
            _ => Err(E::invalid_type(unexpected("a bool"), &self)),
        }
    }

    fn visit_i64<E: Error>(self, value: i64) -> Result<Self::Value, E> {
        self.number(value.into()).map(Some)
    }

    fn visit_u64<E: Error>(self, value: u64) -> Result<Self::Value, E> {
        self.number(value.into()).map(Some)
    }

    fn visit_f64<E: Error>(self, value: f64) -> Result<Self::Value, E> {
        if value.fract() == 0.0 && value.abs() <= EXACT_MAX {
            return self.number(value as i128).map(Some);
        }
        Err(E::invalid_type(unexpected("a number"), &self))
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<Self::Value, E> {
        match self.0 {
            Kind::String => Ok(Some(Field::String(text.to_owned()))),
            Kind::Bytes => {
                let bytes = bytes(text).map_err(E::custom)?;
                Ok(Some(Field::Bytes(bytes)))
            }
            Kind::Enum(names) => {
                let found = names.get_value_by_name(text);
                Ok(found.map(|found| Field::EnumNumber(found.number())))
            }
            _ if self.takes_numbers() => quoted(&self, text).map(Some).map_err(E::custom),
            _ => Err(E::invalid_type(unexpected("a string"), &self)),
        }
    }
}

/// Parses a quoted number, which must be a JSON number without surrounding whitespace.
fn quoted(single: &Single<'_>, text: &str) -> Result<Field, String> {
    let is_number = text.starts_with(|first: char| first == '-' || first.is_ascii_digit());
    let is_bare = text.ends_with(|last: char| last.is_ascii_digit());
    let read = || {
        let mut reader = serde_json::Deserializer::from_str(text);
        let number = Single(single.0).deserialize(&mut reader).ok()?;
        reader.end().ok().and(number)
    };
    let number = if is_number && is_bare { read() } else { None };
    number.ok_or_else(|| format!("the string {text:?} is not an integer in range"))
}

/// Decodes base64 as Go does. The alphabet is detected from the text, line breaks are ignored, and
/// the text counts as padded if its length including line breaks is a multiple of four.
fn bytes(text: &str) -> Result<Bytes, String> {
    const fn engine(alphabet: &Alphabet, padding: DecodePaddingMode) -> GeneralPurpose {
        let config = GeneralPurposeConfig::new()
            .with_decode_allow_trailing_bits(true)
            .with_decode_padding_mode(padding);
        GeneralPurpose::new(alphabet, config)
    }
    const PADDED: DecodePaddingMode = DecodePaddingMode::RequireCanonical;
    const BARE: DecodePaddingMode = DecodePaddingMode::RequireNone;
    static STANDARD: GeneralPurpose = engine(&alphabet::STANDARD, PADDED);
    static STANDARD_BARE: GeneralPurpose = engine(&alphabet::STANDARD, BARE);
    static URL: GeneralPurpose = engine(&alphabet::URL_SAFE, PADDED);
    static URL_BARE: GeneralPurpose = engine(&alphabet::URL_SAFE, BARE);
    let engine = match (text.contains(['-', '_']), text.len().is_multiple_of(4)) {
        (false, true) => &STANDARD,
        (false, false) => &STANDARD_BARE,
        (true, true) => &URL,
        (true, false) => &URL_BARE,
    };
    let decoded = if text.contains(['\r', '\n']) {
        engine.decode(text.replace(['\r', '\n'], ""))
    } else {
        engine.decode(text)
    };
    let wrong = |error| format!("illegal base64 data: {error}");
    Ok(decoded.map_err(wrong)?.into())
}
