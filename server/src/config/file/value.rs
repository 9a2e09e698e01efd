//! Converts the value of a key to the syntax of its flag.

use super::keys::fold;
use super::scalar::{Meaning, Scalar};
use super::yaml::{Node, Value};
use crate::config::kind::Kind;

/// The value, or the items of a list. Beyond what etcd takes, numbers, booleans and durations may
/// be text, and a list may be written with commas or the reverse.
pub fn items(node: &Node, kind: Kind) -> Result<Vec<String>, String> {
    let item = |node: &Node| match &node.value {
        Value::Scalar(scalar) => text(scalar, kind),
        _ => Err("give one value, or a list of values".to_owned()),
    };
    match &node.value {
        Value::List(nodes) => nodes.iter().map(|node| item(node)).collect(),
        _ => Ok(vec![item(node)?]),
    }
}

fn text(Scalar { text, meaning }: &Scalar, kind: Kind) -> Result<String, String> {
    Ok(match (kind, *meaning) {
        (_, Meaning::Null) => String::new(),
        (Kind::Switch, Meaning::Bool(on)) => on.to_string(),
        (Kind::Switch, Meaning::Text) => match text.to_ascii_lowercase().as_str() {
            "yes" | "on" => "true".to_owned(),
            "no" | "off" => "false".to_owned(),
            _ => text.clone(),
        },
        (Kind::Duration, Meaning::Whole(ns)) => format!("{ns}ns"),
        (Kind::Text, Meaning::Whole(number)) if number.to_string() != *text => {
            return Err(format!(
                "YAML reads {text} as the number {number}; put it in quotes"
            ));
        }
        (_, Meaning::Whole(number)) => number.to_string(),
        _ => text.clone(),
    })
}

/// Joins a list of Go's `url.URL` structs. `None` if it is anything else, or empty.
pub fn go_urls(node: &Node) -> Option<String> {
    let Value::List(urls) = &node.value else {
        return None;
    };
    let url = |node: &Node| {
        let Value::Map(fields) = &node.value else {
            return None;
        };
        let field = |name: &str| match &fields.iter().rfind(|(key, _)| fold(key) == name)?.1.value {
            Value::Scalar(scalar) => text(scalar, Kind::Text).ok(),
            _ => None,
        };
        let [host, path] = ["host", "path"].map(|name| field(name).unwrap_or_default());
        Some(format!("{}://{host}{path}", field("scheme")?))
    };
    let urls: Option<Vec<String>> = urls.iter().map(|node| url(node)).collect();
    Some(urls?.join(",")).filter(|urls| !urls.is_empty())
}
