//! etcd's feature gates: which exist, which this server obeys, and which are on.

use std::collections::BTreeMap;

use super::number::parse_bool;

/// Name, stage, and how this server behaves if the gate cannot change that.
const GATES: [(&str, &str, Option<bool>); 11] = [
    ("AllAlpha", "ALPHA", None),
    ("AllBeta", "BETA", None),
    ("CompactHashCheck", "ALPHA", None),
    ("FastLeaseKeepAlive", "BETA", Some(true)),
    ("InitialCorruptCheck", "ALPHA", None),
    ("LeaseCheckpoint", "ALPHA", None),
    ("LeaseCheckpointPersist", "ALPHA", None),
    ("PriorityRequest", "ALPHA", Some(false)),
    ("SetMemberLocalAddr", "ALPHA", Some(false)),
    ("StopGRPCServiceOnDefrag", "ALPHA", Some(false)),
    ("TxnModeWriteWithSharedBuffer", "BETA", Some(true)),
];

/// The gates that `--feature-gates` mentions.
#[derive(Clone, Debug, Default)]
pub struct Gates(BTreeMap<String, bool>);

impl Gates {
    /// Rejects unknown gates, as etcd does, so that a misspelled one is not assumed to be enabled.
    pub fn parse(text: &str) -> Result<Self, String> {
        let mut given = Self::default();
        for part in text.split(',').filter(|part| !part.trim().is_empty()) {
            let (gate, on) = part.split_once('=').unwrap_or((part, ""));
            let gate = gate.trim();
            if !GATES.iter().any(|(known, ..)| *known == gate) {
                return Err(format!("unknown feature gate {gate:?}"));
            }
            let on = parse_bool(on.trim()).ok_or_else(|| format!("write {gate}=true or =false"))?;
            given.0.insert(gate.to_owned(), on);
        }
        match given.is_on("LeaseCheckpointPersist") && !given.is_on("LeaseCheckpoint") {
            true => Err("LeaseCheckpointPersist needs LeaseCheckpoint=true".to_owned()),
            false => Ok(given),
        }
    }

    /// Each gate's name and stage, and whether this server has the gated behaviour.
    pub fn all(&self) -> [(&'static str, &'static str, bool); GATES.len()] {
        GATES.map(|(gate, stage, fixed)| {
            let is_on = fixed.or(self.asked(gate, stage)) == Some(true);
            (gate, stage, is_on)
        })
    }

    pub fn is_on(&self, name: &str) -> bool {
        self.all().iter().any(|(gate, _, on)| *gate == name && *on)
    }

    /// A warning for each gate that is not as it was asked to be.
    pub(super) fn notes(&self) -> impl Iterator<Item = String> {
        self.all().into_iter().filter_map(|(gate, stage, is_on)| {
            let asked = self.asked(gate, stage).filter(|asked| *asked != is_on)?;
            let why = "Stoa has no such setting";
            Some(format!(
                "--feature-gates={gate}={asked} has no effect: {why}"
            ))
        })
    }

    fn asked(&self, gate: &str, stage: &str) -> Option<bool> {
        let group = match stage {
            "ALPHA" => "AllAlpha",
            _ => "AllBeta",
        };
        self.0.get(gate).or(self.0.get(group)).copied()
    }
}
