//! clap value parsers that match Go's `flag` package, which parses numbers with `strconv.ParseInt`
//! and `ParseUint` in base 0.

use std::time::Duration;

use client::span;

/// Parses an optionally signed integer: decimal, or with a base prefix `0x`, `0o`, `0b` or `0`.
/// Single underscores may separate digits.
pub fn go_int<N: TryFrom<i128>>(text: &str) -> Result<N, String> {
    let (sign, digits) = match text.as_bytes().first() {
        Some(b'-') => (-1, &text[1..]),
        Some(b'+') => (1, &text[1..]),
        _ => (1, text),
    };
    let number = magnitude(digits).map(|number| sign * number);
    in_range(number)
}

/// As [`go_int`], without a sign.
pub fn go_uint<N: TryFrom<i128>>(text: &str) -> Result<N, String> {
    in_range(magnitude(text))
}

/// As [`go_uint`], for a limit that has 64 bits in etcd. One that nothing can reach is capped.
pub fn go_limit(text: &str) -> Result<u32, String> {
    go_uint::<u64>(text).map(|limit| limit.try_into().unwrap_or(u32::MAX))
}

/// Parses a duration for which etcd takes a negative value as it takes 0.
pub fn zero_if_negative(text: &str) -> Result<Duration, String> {
    match text.strip_prefix('-') {
        Some(length) => span::parse(length).map(|_| Duration::ZERO),
        None => span::parse(text),
    }
}

fn in_range<N: TryFrom<i128>>(number: Option<i128>) -> Result<N, String> {
    let number = number.ok_or("expected an integer, such as 100, 0x10 or 1_000, without a unit")?;
    N::try_from(number).map_err(|_| "the number is out of range".to_owned())
}

fn magnitude(text: &str) -> Option<i128> {
    let lower = text.to_ascii_lowercase();
    let (base, digits) = match lower.as_bytes() {
        [b'0', b'x', ..] => (16, &lower[2..]),
        [b'0', b'o', ..] => (8, &lower[2..]),
        [b'0', b'b', ..] => (2, &lower[2..]),
        [b'0', _, ..] => (8, &lower[1..]),
        _ => (10, &lower[..]),
    };
    let has_prefix = digits.len() < lower.len();
    // An underscore must be between two digits, or between the prefix and a digit.
    let parts: Vec<&str> = digits.split('_').collect();
    let is_sound = |(at, part): (usize, &&str)| {
        let may_be_empty = at == 0 && has_prefix && parts.len() > 1;
        (may_be_empty || !part.is_empty()) && part.chars().all(|digit| digit.is_digit(base))
    };
    if !parts.iter().enumerate().all(is_sound) {
        return None;
    }
    i128::from_str_radix(&parts.concat(), base).ok()
}

/// As [`parse_bool`], for clap.
pub(super) fn go_bool(text: &str) -> Result<bool, String> {
    parse_bool(text).ok_or_else(|| "expected true or false".to_owned())
}

/// A bool as Go's `strconv.ParseBool` reads it.
pub fn parse_bool(text: &str) -> Option<bool> {
    match text {
        "1" | "t" | "T" | "true" | "TRUE" | "True" => Some(true),
        "0" | "f" | "F" | "false" | "FALSE" | "False" => Some(false),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_read_as_in_go() {
        for (text, number) in [
            ("0", 0),
            ("100", 100),
            ("+5", 5),
            ("-5", -5),
            ("0x10000000", 0x1000_0000),
            ("0X1f", 31),
            ("0b101", 5),
            ("0o17", 15),
            ("017", 15),
            ("8_589_934_592", 8_589_934_592),
            ("0x_1_0", 16),
            ("0_7", 7),
            ("-0x8000000000000000", i64::MIN),
        ] {
            assert_eq!(go_int::<i64>(text), Ok(number), "{text}");
        }
        for text in [
            "", "+", "-", "08", "1__0", "_1", "1_", "0x", "0x_", "1e3", "1.0", " 1", "0xg",
            "1,000", "--1", "９",
        ] {
            assert!(go_int::<i64>(text).is_err(), "{text}");
        }
        assert!(go_int::<i64>("9223372036854775808").is_err());
        assert!(go_uint::<u32>("4294967296").is_err());
        assert!(go_uint::<u32>("-1").is_err() && go_uint::<u32>("+1").is_err());
        assert_eq!(go_uint::<u64>("18446744073709551615"), Ok(u64::MAX));
    }
}
