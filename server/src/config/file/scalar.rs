//! Gives a YAML scalar its type by the YAML 1.1 rules of Go's yaml.v2, which etcd uses: `yes` and
//! `n` are booleans, `010` is octal, and `1_000` and `1e3` are numbers.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use crate::config::number::go_int;

const CORE_TAGS: &str = "tag:yaml.org,2002:";

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Scalar {
    /// As written, without quotes and escapes.
    pub text: String,
    pub meaning: Meaning,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Meaning {
    Null,
    Bool(bool),
    Whole(i128),
    /// Includes fractions, which no setting takes.
    Text,
}

impl Scalar {
    /// `is_plain` says that the scalar has no quotes and is no block.
    ///
    /// # Errors
    /// The text does not fit its tag.
    pub fn new(mut text: String, tag: Option<&str>, is_plain: bool) -> Result<Self, String> {
        let meaning = match tag.map(|tag| tag.strip_prefix(CORE_TAGS)) {
            None if is_plain => meaning(&text),
            Some(Some(tag @ ("null" | "bool" | "int" | "float"))) => match (tag, meaning(&text)) {
                ("null", found @ Meaning::Null)
                | ("bool", found @ Meaning::Bool(_))
                | ("int" | "float", found @ Meaning::Whole(_))
                | ("float", found @ Meaning::Text) => found,
                _ => return Err(format!("{text:?} is not a !!{tag}")),
            },
            Some(Some("binary")) => {
                let bytes = STANDARD.decode(text.replace(['\r', '\n'], ""));
                let bytes = bytes.map_err(|_| "a !!binary value is not base64")?;
                text = String::from_utf8_lossy(&bytes).into_owned();
                Meaning::Text
            }
            _ => Meaning::Text,
        };
        Ok(Self { text, meaning })
    }
}

fn meaning(text: &str) -> Meaning {
    match text {
        "" | "~" | "null" | "Null" | "NULL" => Meaning::Null,
        "y" | "Y" | "yes" | "Yes" | "YES" | "true" | "True" | "TRUE" | "on" | "On" | "ON" => {
            Meaning::Bool(true)
        }
        "n" | "N" | "no" | "No" | "NO" | "false" | "False" | "FALSE" | "off" | "Off" | "OFF" => {
            Meaning::Bool(false)
        }
        _ => whole(text).map_or(Meaning::Text, Meaning::Whole),
    }
}

fn whole(text: &str) -> Option<i128> {
    if !text.starts_with(|first: char| first.is_ascii_digit() || "+-.".contains(first)) {
        return None;
    }
    let digits = text.replace('_', "");
    go_int(&digits).ok().or_else(|| {
        let number: f64 = digits.parse().ok()?;
        (number.fract() == 0.0 && number.abs() < 1e21).then_some(number as i128)
    })
}
