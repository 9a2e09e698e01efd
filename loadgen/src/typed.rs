//! Reads numbers as people type them, with separators between thousands.

/// Reads `1,500`, `1 500`, `1.5k` and `0,5`. A count has no fraction, so its `1.500` is 1500.
pub fn number(typed: &str, is_count: bool) -> Result<f64, &'static str> {
    let (digits, exponent) = match (typed.strip_suffix('k'), typed.strip_suffix('m')) {
        (Some(digits), _) => (digits.trim(), "e3"),
        (_, Some(digits)) => (digits.trim(), "e6"),
        _ => (typed, ""),
    };
    // The first separator groups thousands if three digits follow it each time.
    let separator = digits
        .chars()
        .find(|c| c.is_whitespace() || ",.'’".contains(*c));
    let groups: Vec<&str> = digits.split(separator.unwrap_or(',')).collect();
    let has_three = |group: &&str| group.split([',', '.']).next().map(str::len) == Some(3);
    let is_grouped = (1..=3).contains(&groups[0].len())
        && !digits.starts_with('0')
        && groups[1..].iter().all(has_three);
    if is_grouped && separator == Some('.') && !(is_count && exponent.is_empty()) {
        return Err("is ambiguous: its point may mark thousands or a fraction");
    }
    let plain = if is_grouped { &groups.concat() } else { digits };
    match (plain.replace('_', "").replace(',', ".") + exponent).parse::<f64>() {
        Ok(number) if !(0.0..=1e8).contains(&number) => Err("is not from 0 to 100 million"),
        Ok(number) if is_count && number.fract() != 0.0 => Err("is not a whole number"),
        parsed => parsed.map_err(|_| "does not begin with one number"),
    }
}

/// Refuses an `item` of a comma-separated list that can only be the rest of a number, as in
/// `1,024`.
pub fn list_item(item: &str) -> Result<&str, String> {
    if item.len() == 3 && item.starts_with('0') && item.bytes().all(|it| it.is_ascii_digit()) {
        return Err("a comma separates the items of this list; write 1024, not 1,024".to_owned());
    }
    Ok(item)
}

/// Clap value parser for an item of a list of counts from 1 to `MOST`.
pub fn listed_count<const MOST: u32>(item: &str) -> Result<u32, String> {
    let count = list_item(item)?.parse().ok();
    let count = count.filter(|count| (1..=MOST).contains(count));
    count.ok_or_else(|| format!("expected a whole number from 1 to {MOST}"))
}

/// A warning if the `items` of the list `flag` may have been meant as one number, as in `16,384`.
pub fn ambiguity(flag: &str, items: &[u32]) -> Option<String> {
    let &[first @ 1..100, second @ 100..1000] = items else {
        return None;
    };
    Some(format!(
        "{flag} is a list, so {first},{second} stands for {first} and {second}. For one number, \
         write {first}{second}."
    ))
}
