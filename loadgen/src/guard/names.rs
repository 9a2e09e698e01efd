//! Tells the keys that the commands generate from all others, by name.

/// Every name that a command generates. `#` stands for hexadecimal digits, `*` for letters.
const NAMES: [&str; 11] = [
    "stoa-loadgen/#",
    "stoa-loadgen-lock/#",
    "stoa-loadgen-election/#",
    "/stoa-loadgen/capacity/*/#",
    "/registry/pods/stoa-loadgen-#/pod-#",
    "/registry/leases/kube-node-lease/node-#",
    "/registry/minions/node-#",
    "/registry/pods/ns-#/app-#-#-#",
    "/registry/events/ns-#/app-#.#",
    "/registry/*/ns-#/app-#",
    "compact_rev_key",
];

/// Every generated name has a number of at least this many digits, unless it has none.
const DIGITS_MIN: usize = 6;

pub fn is_generated(key: &[u8]) -> bool {
    let played = key.strip_prefix(super::CAPACITY.as_bytes());
    let mut keys = [key].into_iter().chain(played);
    keys.any(|key| NAMES.iter().any(|name| matches(name.as_bytes(), key)))
}

fn matches(name: &[u8], mut key: &[u8]) -> bool {
    let mut digits = None;
    for symbol in name {
        let run = |is_in: fn(&u8) -> bool| key.iter().take_while(|byte| is_in(byte)).count();
        let len = match symbol {
            b'#' => run(u8::is_ascii_hexdigit),
            b'*' => run(u8::is_ascii_lowercase),
            _ => usize::from(key.first() == Some(symbol)),
        };
        if len == 0 {
            return false;
        }
        if *symbol == b'#' {
            digits = digits.max(Some(len));
        }
        key = &key[len..];
    }
    key.is_empty() && digits.is_none_or(|digits| digits >= DIGITS_MIN)
}

#[cfg(test)]
mod tests {
    use super::is_generated;

    #[test]
    fn lookalike_keys_are_not_treated_as_generated() {
        for key in [
            "stoa-loadgen/",
            "stoa-loadgen/1",
            "stoa-loadgen/00000001/mine",
            "/registry/minions/node-1",
            "/registry/pods/default/app-000001-00000000-00",
            "compact_rev_key2",
        ] {
            assert!(!is_generated(key.as_bytes()), "{key}");
        }
        assert!(is_generated(b"stoa-loadgen/00000001"));
    }
}
