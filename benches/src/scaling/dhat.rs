//! Counts the bytes that a server passes to `memcpy` and its kin, with valgrind's DHAT. It sees
//! neither the kernel's copies nor those that the compiler has inlined.

use std::fs;
use std::path::{Path, PathBuf};

use serde::Deserialize;

use super::valgrind::Valgrind;
use crate::Failure;

const FLAGS: [&str; 4] = [
    "--tool=dhat",
    "--mode=copy",
    "--num-callers=4",
    r#"--dhat-out-file="$here/%p""#,
];

pub struct Dhat(Valgrind);

#[derive(Deserialize)]
struct Report {
    #[serde(rename = "pps")]
    stacks: Vec<Stack>,
}

#[derive(Deserialize)]
struct Stack {
    #[serde(rename = "tb")]
    bytes: u64,
}

impl Dhat {
    pub fn of(stoa: &Path) -> Result<Self, Failure> {
        Valgrind::of(stoa, &FLAGS).map(Self)
    }

    pub fn program(&self) -> PathBuf {
        self.0.program()
    }

    /// The bytes that a process copied in its whole life, and its profile. It must have exited.
    pub fn copied(&self, pid: u32) -> Result<(u64, String), Failure> {
        let text = fs::read_to_string(self.0.dir().join(pid.to_string()));
        let text = text.map_err(|e| format!("DHAT left no profile: {e}"))?;
        let report: Report = serde_json::from_str(&text)?;
        Ok((report.stacks.iter().map(|it| it.bytes).sum(), text))
    }
}
