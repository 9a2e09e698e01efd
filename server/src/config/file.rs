//! Reads `--config-file` as etcd does: YAML or JSON keyed by flag name, with TLS flags in separate
//! client and peer sections. Does no I/O: the caller passes in the bytes.

mod keys;
pub mod scalar;
mod unread;
mod value;
pub mod yaml;

use std::collections::BTreeMap;

use clap::Arg;

use super::argv::settle;
use super::check::CLIENT_URL;
use super::kind::Kind;
use super::settings::{Setting, Settings};
use keys::{Key, OF_BOTH_SIDES, PEER_SECTION, Section, fold};
use yaml::{Node, Value};

/// Flags whose empty value differs from their default.
const KEPT_IF_EMPTY: [&str; 2] = ["auth-token", "initial-cluster-token"];

/// Parses `bytes`, the contents of `path`.
///
/// # Errors
/// The file is not YAML, a value is invalid for its flag, a flag is unsupported, or a security
/// setting is not understood.
pub fn read(path: &str, bytes: &[u8]) -> Result<Settings, String> {
    let document = yaml::load(bytes).map_err(|why| format!("{path}: {why}"))?;
    let mut reader = Reader {
        path,
        ..Reader::default()
    };
    let repeated = document.repeated.iter();
    reader.notes.extend(repeated.map(|(key, line)| {
        format!("{key:?} in {path} is repeated in line {line}; the earlier value is ignored")
    }));
    if let Some(root) = &document.root {
        reader.section(Section::Top, "", root)?;
    }
    reader.notes.extend(unread::rest(&document, path)?);
    reader.finish()
}

/// Makes `arg` yield the allowed certificate names exactly as the file lists them. There a name may
/// be empty or have commas, and splitting or dropping it as in a flag could let others in.
pub fn with_listed_names(arg: Arg, settings: &Settings) -> Arg {
    let flag = arg.get_long().filter(|flag| is_allow_list(flag));
    match flag.and_then(|flag| settings.lists.get(flag)).cloned() {
        Some(names) => arg.value_parser(move |_: &str| Ok::<_, String>(names.clone())),
        None => arg,
    }
}

fn is_allow_list(flag: &str) -> bool {
    flag.contains("-cert-allowed-")
}

/// The value that one key gives a flag.
struct Found {
    /// The key after its sections, as written.
    key: String,
    items: Vec<String>,
    /// Whether the items are exact, as opposed to one comma-separated text.
    is_list: bool,
}

#[derive(Default)]
struct Reader<'a> {
    path: &'a str,
    found: BTreeMap<String, Found>,
    /// Values for the flags that are not in `found`.
    fallbacks: BTreeMap<&'static str, Setting>,
    notes: Vec<String>,
}

impl Reader<'_> {
    fn origin(&self, key: &str) -> String {
        format!("{} in {}", key.escape_debug(), self.path)
    }

    /// Reads the section whose key is `name`, which is empty for the whole file.
    fn section(&mut self, section: Section, name: &str, node: &Node) -> Result<(), String> {
        let map = match &node.value {
            Value::Map(map) => map,
            _ if node.is_null() => return Ok(()),
            _ => {
                let place = match name {
                    "" => self.path.to_owned(),
                    name => self.origin(name),
                };
                return Err(format!("{place}: write lines like \"name: value\""));
            }
        };
        let has_peers = map.keys().any(|key| fold(key) == PEER_SECTION);
        for (own, node) in map {
            let key = match name {
                "" => own.clone(),
                name => format!("{name}.{own}"),
            };
            let origin = self.origin(&key);
            match section.find(&fold(own)) {
                Key::Section(inner) => self.section(inner, &key, node)?,
                Key::Flag(..) if node.is_null() => {}
                // What a template leaves if its variable is unset. etcd refuses it too.
                Key::Flag(flag, kind)
                    if matches!(section, Section::Security(_))
                        && (kind == Kind::Switch || is_allow_list(&flag))
                        && node.is_empty_text() =>
                {
                    return Err(format!(
                        "{origin} is an empty string; give a value or remove it"
                    ));
                }
                Key::Flag(flag, kind) => {
                    let items = value::items(node, kind).map_err(|why| {
                        match super::secrets::is_secret(&flag) {
                            true => "write the value in quotes".to_owned(),
                            false => why,
                        }
                    });
                    let found = Found {
                        key,
                        items: items.map_err(|why| format!("{origin}: {why}"))?,
                        is_list: matches!(node.value, Value::List(_))
                            || matches!(section, Section::TlsInfo(_)) && kind == Kind::Text,
                    };
                    if section == Section::Top {
                        self.check_outside_section(&flag, &found, has_peers)?;
                    }
                    self.set(flag, found, node)?;
                }
                Key::GoUrls(flag) => {
                    let why = || format!("{origin}: write \"{flag}: URL,URL\"");
                    let value = value::go_urls(node).ok_or_else(why)?;
                    self.fallbacks.insert(flag, Setting { value, origin });
                }
                Key::Unknown => self.notes.extend(unread::key(section, own, node, &origin)?),
            }
        }
        Ok(())
    }

    /// etcd ignores a TLS flag's name at the top of the file. Here it applies, unless it may have
    /// slipped out of the peers' section, which would leave the peers unprotected.
    fn check_outside_section(
        &mut self,
        flag: &str,
        found: &Found,
        has_peers: bool,
    ) -> Result<(), String> {
        let is_ambiguous = OF_BOTH_SIDES.contains(&flag);
        let is_tls = is_ambiguous || flag.starts_with("peer-") || flag.starts_with("client-");
        if !is_tls || matches!(&*found.items.concat(), "" | "false") {
            return Ok(());
        }
        let origin = self.origin(&found.key);
        if is_ambiguous && has_peers {
            return Err(format!(
                "{origin} is in no section; indent it under client-transport-security or \
                 {PEER_SECTION}"
            ));
        }
        let note = format!("{origin} is read as --{flag}; etcd ignores it outside a section");
        self.notes.push(note);
        Ok(())
    }

    fn set(&mut self, flag: String, found: Found, node: &Node) -> Result<(), String> {
        let is_empty = match &node.value {
            Value::List(items) => items.is_empty(),
            _ => found.items.concat().is_empty() && !KEPT_IF_EMPTY.contains(&&*flag),
        };
        match self.found.get(&flag) {
            Some(earlier) if fold(&earlier.key) == fold(&found.key) => {
                let note = format!("{} replaces {}", self.origin(&found.key), earlier.key);
                self.notes.push(note);
                self.found.remove(&flag);
            }
            Some(earlier) if !is_empty && earlier.items != found.items => {
                let origin = self.origin(&found.key);
                return Err(format!("{origin} contradicts {}; remove one", earlier.key));
            }
            _ => {}
        }
        if !is_empty {
            self.found.insert(flag, found);
        }
        Ok(())
    }

    fn finish(mut self) -> Result<Settings, String> {
        let (mut given, mut lists) = (BTreeMap::new(), BTreeMap::new());
        for (flag, found) in std::mem::take(&mut self.found) {
            let (value, origin) = (found.items.join(","), self.origin(&found.key));
            // In a file, 0 years mean the default.
            if flag == "self-signed-cert-validity" && value == "0" {
                continue;
            }
            if found.is_list {
                lists.insert(flag.clone(), found.items);
            }
            // A list of empty items means the default, except for names of certificates.
            if !found.is_list || !value.is_empty() {
                given.insert(flag, Setting { value, origin });
            }
        }
        // In a file, listen URLs do not require advertise URLs; those keep their default.
        let advertised = self.fallbacks.entry("advertise-client-urls");
        advertised.or_insert_with(|| Setting {
            value: CLIENT_URL.to_owned(),
            origin: format!("advertise-client-urls, which is not in {}", self.path),
        });
        for (flag, setting) in self.fallbacks {
            given.entry(flag.to_owned()).or_insert(setting);
        }
        settle(given, self.notes).map(|settings| Settings { lists, ..settings })
    }
}

#[cfg(test)]
mod tests;
