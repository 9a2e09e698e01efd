//! The values given on the command line, in the environment or in the file, by flag name.

use std::collections::BTreeMap;

use super::kind::Kind;

#[derive(Debug, Default, PartialEq, Eq)]
pub struct Settings {
    pub values: BTreeMap<String, Setting>,
    /// One warning per flag or variable that has no effect.
    pub notes: Vec<String>,
    /// The items of the values that the file has as lists.
    pub lists: BTreeMap<String, Vec<String>>,
    /// The origin of `--discovery`, if it names a v2 discovery service.
    pub v2_discovery: Option<String>,
}

/// A value and its source (`--name` or `ETCD_NAME`), for messages.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Setting {
    pub value: String,
    pub origin: String,
}

impl Setting {
    /// See [`Kind::normalize`].
    pub fn normalized(&self, kind: Kind) -> Result<String, String> {
        let Self { value, origin } = self;
        kind.normalize(value).map_err(|why| match kind {
            Kind::Duration => format!("{origin}: {why}"),
            _ => format!("{origin}: {value:?}: {why}"),
        })
    }
}

impl Settings {
    pub fn to_argv(&self) -> Vec<String> {
        let program = std::iter::once("stoa".to_owned());
        let flags = self
            .values
            .iter()
            .map(|(name, set)| format!("--{name}={}", set.value));
        program.chain(flags).collect()
    }

    pub fn origin(&self, name: &str) -> String {
        self.values
            .get(name)
            .map_or_else(|| format!("--{name}"), |set| set.origin.clone())
    }
}
