//! Parses the durations of all flags, in Go's syntax as etcd does: `300ms`, `1h30m`, `1.5h`.
//!
//! No crate has that syntax: `humantime` refuses `.5s`, `+3m` and `1e3ms` and accepts `1d`, and
//! `go-parse-duration` 0.1.1 panics on `1µs`.

use std::time::Duration;

/// Parses a Go duration, whose numbers may also have an exponent (`1e3ms`).
///
/// As in Go, the maximum is 2^63-1 nanoseconds (about 292 years) and only `0` may omit the unit.
/// Negative durations are rejected because no flag needs them.
pub fn parse(text: &str) -> Result<Duration, String> {
    let bad = || format!("invalid duration: {text:?} is not a duration like 500ms, 60s, 5m or 1h");
    let mut rest = text.strip_prefix(['+', '-']).unwrap_or(text);
    if rest == "0" {
        return Ok(Duration::ZERO);
    }
    if rest.is_empty() {
        return Err(bad());
    }
    let mut total_ns: u128 = 0;
    while !rest.is_empty() {
        let (value_ns, after) = term(rest)
            .or_else(|| term_with_exponent(rest))
            .ok_or_else(bad)?;
        total_ns = total_ns.checked_add(value_ns).ok_or_else(bad)?;
        rest = after;
    }
    if text.starts_with('-') && total_ns > 0 {
        return Err(format!(
            "{text:?} is negative; give a duration of 0 or more"
        ));
    }
    match u64::try_from(total_ns) {
        Ok(ns) if ns <= i64::MAX as u64 => Ok(Duration::from_nanos(ns)),
        _ => Err(format!("{text:?} exceeds the maximum duration (292 years)")),
    }
}

/// Parses one number with its unit. Returns nanoseconds and the remaining text.
fn term(text: &str) -> Option<(u128, &str)> {
    let digits = |s: &str| s.bytes().take_while(u8::is_ascii_digit).count();
    let whole_len = digits(text);
    let mut rest = &text[whole_len..];
    let whole: u128 = if whole_len == 0 {
        0
    } else {
        text[..whole_len].parse().ok()?
    };
    let mut fraction = "";
    if let Some(after_dot) = rest.strip_prefix('.') {
        let len = digits(after_dot);
        fraction = &after_dot[..len];
        rest = &after_dot[len..];
    }
    if whole_len == 0 && fraction.is_empty() {
        return None;
    }
    let (unit_ns, after) = unit(rest)?;
    let mut value_ns = whole.checked_mul(unit_ns)?;
    let mut scale = unit_ns;
    for digit in fraction.bytes() {
        scale /= 10;
        value_ns = value_ns.checked_add(u128::from(digit - b'0') * scale)?;
    }
    Some((value_ns, after))
}

/// Like [`term`], for a number such as `1e-3`, which is how scripts may print a computed one.
fn term_with_exponent(text: &str) -> Option<(u128, &str)> {
    if text.starts_with(['+', '-']) {
        return None;
    }
    let end = text.find(|c| !matches!(c, '0'..='9' | '.' | 'e' | 'E' | '+' | '-'))?;
    let number: f64 = text[..end].parse().ok()?;
    let (unit_ns, after) = unit(&text[end..])?;
    Some(((number * unit_ns as f64).round() as u128, after))
}

/// The unit at the start of `text`, in nanoseconds. Longer names first: `ms` before `m`.
fn unit(text: &str) -> Option<(u128, &str)> {
    const UNITS: [(&str, u128); 8] = [
        ("ns", 1),
        ("us", 1_000),
        ("µs", 1_000),
        ("μs", 1_000),
        ("ms", 1_000_000),
        ("s", 1_000_000_000),
        ("m", 60_000_000_000),
        ("h", 3_600_000_000_000),
    ];
    UNITS
        .iter()
        .find_map(|(name, ns)| text.strip_prefix(name).map(|after| (*ns, after)))
}

#[cfg(test)]
mod tests;
