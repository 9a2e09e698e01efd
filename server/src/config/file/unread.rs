//! Judges the parts of a configuration file that set nothing: unknown keys, and the text after the
//! first document. As in etcd they do not prevent the start, unless they are about security.

use super::keys::{Key, Section, fold};
use super::scalar::Meaning;
use super::yaml::{Document, Node, Value};
use crate::config::argv::kind_of;
use crate::config::kind::Kind;
use crate::config::suspect::{is_about_security, meant_key};

/// Judges an unknown `key`, which `origin` describes. Returns the warning, if it deserves one.
///
/// # Errors
/// The key, or one below it, is meant as a security setting.
pub fn key(
    section: Section,
    key: &str,
    node: &Node,
    origin: &str,
) -> Result<Option<String>, String> {
    let refusal = |advice: &str| {
        format!("{origin} looks like a security setting but is not recognized; {advice}")
    };
    // A misspelt section may well be the template of the other.
    let is_section = meant_key(key).is_some_and(|meant| meant.ends_with("security"));
    if is_empty(node) || node.is_template.get() && !is_section && !section.is_about_security() {
        return Ok(None);
    }
    let is_suspect = section.is_about_security() || is_about_security(key);
    if is_suspect && !is_switched_off(key, node) && (is_section || has_own_values(node)) {
        return Err(refusal(&match meant_key(key) {
            Some(meant) if meant == fold(key) => "check its section and indentation".to_owned(),
            Some(meant) if section.find(meant) != Key::Unknown => format!("write {meant}"),
            _ => "correct or remove it".to_owned(),
        }));
    }
    match suspect_below(node) {
        Some(below) => Err(refusal(&format!(
            "it contains {below:?}, which would be ignored"
        ))),
        None => Ok(Some(format!("ignoring unrecognized key {origin}"))),
    }
}

fn is_empty(node: &Node) -> bool {
    match &node.value {
        Value::Scalar(_) => node.is_null() || node.is_empty_text(),
        Value::List(items) => items.iter().all(|item| is_empty(item)),
        Value::Map(map) => map.is_empty(),
    }
}

/// Whether it is a switch of etcd that is in the wrong place but asks for nothing, such as the
/// `peer-client-cert-auth: false` that old samples have in the peers' section.
fn is_switched_off(key: &str, node: &Node) -> bool {
    let key = fold(key);
    let is_go_field = matches!(&*key, "clientautotls" | "peerautotls" | "clientcertauth");
    let is_off = matches!(&node.value, Value::Scalar(it) if it.meaning == Meaning::Bool(false));
    is_off && (is_go_field || kind_of(&key) == Some(Kind::Switch))
}

/// Whether it holds more than templates, which apply where they are used.
fn has_own_values(node: &Node) -> bool {
    let is_own = |item: &Node| !item.is_template.get() && has_own_values(item);
    match &node.value {
        Value::Scalar(_) => !is_empty(node),
        Value::List(items) => items.iter().any(|item| is_own(item)),
        // Go writes a set as a mapping to empty mappings.
        Value::Map(map) => map.is_empty() || map.values().any(|item| is_own(item)),
    }
}

/// A security key with a value, at any depth outside templates.
fn suspect_below(node: &Node) -> Option<&str> {
    match &node.value {
        _ if node.is_template.get() => None,
        Value::Scalar(_) => None,
        Value::List(items) => items.iter().find_map(|item| suspect_below(item)),
        Value::Map(map) => map.iter().find_map(|(key, item)| {
            let asks = !item.is_template.get() && has_own_values(item);
            match is_about_security(key) && asks && !is_switched_off(key, item) {
                true => Some(key.as_str()),
                false => suspect_below(item),
            }
        }),
    }
}

/// Judges the text after the first document, which need not be YAML.
///
/// # Errors
/// It has a security key.
pub fn rest(document: &Document, path: &str) -> Result<Option<String>, String> {
    let lines = document.rest.split(['\n', '\r']);
    let lines = lines.map(|line| line.split_once('#').map_or(line, |(code, _)| code));
    let words = lines.flat_map(|line| line.split([' ', '\t', '{', ',']));
    let words: Vec<&str> = words
        .filter(|it| !matches!(*it, "" | "---" | "..."))
        .collect();
    let why = format!(
        "{path} is read only up to line {}, where its first YAML document ends",
        document.rest_line
    );
    let mut keys = words
        .iter()
        .map(|word| word.split(':').next().unwrap_or(word));
    match keys.find(|key| !key.contains(['/', '.']) && is_about_security(key)) {
        Some(key) => Err(format!(
            "{why}, so {key:?} would be ignored; remove the \"---\" or fix the indentation"
        )),
        None => Ok((!words.is_empty()).then_some(why)),
    }
}
