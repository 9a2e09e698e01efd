//! Takes DER sequences apart and puts them together.

use x509_parser::asn1_rs::{Any, FromDer as _, Tag};

/// The fields of the sequence that `der` begins with.
pub fn fields(der: &[u8]) -> Option<Vec<Any<'_>>> {
    let (_, sequence) = Any::from_der(der).ok()?;
    (sequence.tag() == Tag::Sequence).then(|| values(sequence.data))?
}

/// The values that follow each other in `der`.
pub fn values(mut der: &[u8]) -> Option<Vec<Any<'_>>> {
    let mut values = Vec::new();
    while !der.is_empty() {
        let (rest, value) = Any::from_der(der).ok()?;
        values.push(value);
        der = rest;
    }
    Some(values)
}

/// Encodes a value whose content is the concatenation of `parts`.
pub fn encode(tag: u8, parts: &[&[u8]]) -> Vec<u8> {
    let content = parts.concat();
    let len = content.len().to_be_bytes();
    match trim_zeros(&len) {
        [] => vec![tag, 0],
        [short @ ..0x80] => [&[tag, *short], &content[..]].concat(),
        long => [&[tag, 0x80 | long.len() as u8], long, &content].concat(),
    }
}

/// A big-endian number without its leading zeros.
pub fn trim_zeros(number: &[u8]) -> &[u8] {
    &number[number.iter().take_while(|byte| **byte == 0).count()..]
}
