//! Human-readable number formats for tables and plot axes: `1.23 ms`, `45,600/s`, `4 KiB`.

#[cfg(test)]
mod tests;

#[derive(Clone, Copy, Debug, serde::Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Unit {
    Bytes,
    Seconds,
    Microseconds,
    /// Per second.
    Rate,
    Fraction,
    /// A count, or a figure whose name has the unit.
    #[serde(rename = "number")]
    Count,
}

impl Unit {
    pub fn show(self, value: f64) -> String {
        match self {
            Unit::Bytes => bytes(value as u64),
            Unit::Seconds => latency_of(value * 1e9),
            Unit::Microseconds => latency_of(value * 1e3),
            Unit::Rate => rate(value),
            Unit::Fraction => format!("{}%", plain(value * 100.0)),
            Unit::Count => plain(value),
        }
    }
}

/// Formats nanoseconds to three significant digits: `812 ns`, `45.6 µs`, `1.23 ms`, `12 s`.
pub fn latency(nanos: u64) -> String {
    latency_of(nanos as f64)
}

/// Formats a percentile of nanoseconds, or a dash if there are too few samples for it.
pub fn percentile(latencies: &hdrhistogram::Histogram<u64>, quantile: f64) -> String {
    match latencies.len() < crate::measured::samples_min(quantile) {
        true => "–".to_owned(),
        false => latency(latencies.value_at_quantile(quantile)),
    }
}

/// The names of the columns that [`percentiles`] fills.
pub const PERCENTILES: [&str; 4] = ["p50", "p99", "p99.9", "max"];

/// A table's row of `cells`, followed by the usual percentiles.
pub fn percentiles(cells: &[String], latencies: &hdrhistogram::Histogram<u64>) -> Vec<String> {
    let figures = [0.5, 0.99, 0.999, 1.0].map(|at| percentile(latencies, at));
    [cells, &figures].concat()
}

/// Like [`latency`], for fractional nanoseconds.
pub fn latency_of(nanos: f64) -> String {
    scaled(nanos, &["ns", "µs", "ms", "s"], 1000.0)
}

/// Formats an integer with thousands separators: `45,600`.
pub fn count(number: u64) -> String {
    grouped(&number.to_string())
}

/// Formats a rate: `45,600/s`, or `3.21/s` (three significant digits) below 100.
pub fn rate(per_second: f64) -> String {
    format!("{}/s", plain(per_second))
}

/// Marks a formatted number if it is only a lower bound: `≥ 400/s`.
pub fn at_least(is_bound: bool, number: &str) -> String {
    format!("{}{number}", if is_bound { "≥ " } else { "" })
}

/// Formats a size in the largest binary unit that fits: `4 KiB`, `1.5 GiB`.
pub fn bytes(number: u64) -> String {
    let units = ["B", "KiB", "MiB", "GiB", "TiB", "PiB"];
    scaled(number as f64, &units, 1024.0)
}

/// Formats a unitless number: an integer with thousands separators from 100 up, otherwise three
/// significant digits without trailing zeros. Non-finite values become `–`.
pub fn plain(number: f64) -> String {
    if !number.is_finite() {
        return "–".to_owned();
    }
    if number.abs() >= 1e15 || (number != 0.0 && number.abs() < 1e-4) {
        let text = format!("{number:.2e}");
        let (digits, power) = text.split_once('e').unwrap_or((&text, "0"));
        return format!(
            "{}e{power}",
            digits.trim_end_matches('0').trim_end_matches('.')
        );
    }
    let text = digits(number.abs());
    let sign = if number < 0.0 && text != "0" {
        "−"
    } else {
        ""
    };
    format!("{sign}{}", grouped(&text))
}

/// Like [`plain`], but abbreviates millions and above: `4 M`.
pub fn short(number: f64) -> String {
    if !(1e6..1e15).contains(&number.abs()) {
        return plain(number);
    }
    let text = scaled(number.abs() / 1e6, &["M", "G", "T"], 1000.0);
    if number < 0.0 {
        format!("−{text}")
    } else {
        text
    }
}

/// Formats `number` in the first unit that brings it below `step`, the factor between units.
fn scaled(number: f64, units: &[&str], step: f64) -> String {
    let mut left = number;
    let mut text = digits(left);
    let mut at = 0;
    // Compare after rounding: 999.96 prints as 1000 and needs the next unit.
    while at + 1 < units.len() && text.parse::<f64>().is_ok_and(|written| written >= step) {
        left /= step;
        text = digits(left);
        at += 1;
    }
    format!("{} {}", grouped(&text), units[at])
}

/// Rounds to three significant digits, keeping all integer digits and trimming trailing fractional
/// zeros.
fn digits(number: f64) -> String {
    if number == 0.0 || !number.is_finite() {
        return "0".to_owned();
    }
    // 0.00123 needs two more decimals than 0.123.
    let before = number.log10().floor() + 1.0;
    let places = (3.0 - before).clamp(0.0, 12.0) as usize;
    let text = format!("{number:.places$}");
    if !text.contains('.') {
        return text;
    }
    text.trim_end_matches('0').trim_end_matches('.').to_owned()
}

/// Inserts thousands separators into the integer part.
fn grouped(text: &str) -> String {
    let (whole, fraction) = text.split_at(text.find('.').unwrap_or(text.len()));
    let mut out = String::with_capacity(text.len() + text.len() / 3);
    for (i, digit) in whole.chars().enumerate() {
        if i > 0 && (whole.len() - i).is_multiple_of(3) {
            out.push(',');
        }
        out.push(digit);
    }
    out + fraction
}

/// Whether a table cell counts as numeric for right alignment: `45,600/s`, `1.23 ms`, `> 3`, a dash
/// or nothing.
pub fn is_numeric(cell: &str) -> bool {
    let cell = cell.trim();
    if matches!(cell, "" | "-" | "–" | "—") {
        return true;
    }
    let mut words = cell.split_whitespace();
    let mut first = words.next().unwrap_or_default();
    if matches!(first, "<" | ">" | "≤" | "≥" | "~" | "±") {
        first = words.next().unwrap_or_default();
    }
    let number = first.trim_start_matches(['<', '>', '≤', '≥', '~', '±', '+', '-', '−']);
    // Only a unit may follow the number, so `2 logs at depth 4` is text.
    let is_date = number.matches(['-', ':']).count() > 0;
    number.starts_with(|c: char| c.is_ascii_digit()) && !is_date && words.count() <= 1
}
