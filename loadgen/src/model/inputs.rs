//! What the user says of a cluster besides its size, with the same flags in every command.

use std::fmt;

use super::{IDLE_RESOURCES, IDLE_RESOURCES_OF_1_37, Model, Sizes};
use crate::report::{Report, Tone, number};

/// As in Kubernetes' own scale tests.
pub const POD_BYTES: u32 = 4000;

/// A minor release of Kubernetes 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Release(u8);

impl Release {
    const OLDEST: Self = Self(34);
    const NEWEST: Self = Self(38);

    fn parse(text: &str) -> Result<Self, String> {
        let rest = text.trim().trim_start_matches('v').strip_prefix("1.");
        let release = rest
            .and_then(|it| it.split('.').next()?.parse().ok())
            .map(Self);
        let known = release.filter(|it| (Self::OLDEST..=Self::NEWEST).contains(it));
        known.ok_or_else(|| {
            format!(
                "expected a release from {} to {}",
                Self::OLDEST,
                Self::NEWEST
            )
        })
    }

    /// The resources that an apiserver lists and watches, and the model leaves empty.
    pub fn idle_resources(self) -> impl Iterator<Item = &'static str> {
        let newer = IDLE_RESOURCES_OF_1_37
            .split(' ')
            .filter(move |_| self.0 >= 37);
        let second_cache = (self.0 < 38).then_some("serviceaccounts");
        IDLE_RESOURCES.split(' ').chain(second_cache).chain(newer)
    }

    pub fn streams_lists(self) -> bool {
        self.0 >= 37
    }

    pub fn watches_previous_values(self) -> bool {
        self.0 < 38
    }

    /// Whether a delete whose compare fails reads the object in the same transaction.
    pub fn reads_when_delete_fails(self) -> bool {
        self.0 < 38
    }

    /// Whether a get asks the store only for its revision, and then waits for the cache.
    pub fn gets_from_cache(self) -> bool {
        self.0 >= 38
    }
}

impl Default for Release {
    fn default() -> Self {
        Self::NEWEST
    }
}

impl fmt::Display for Release {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "1.{}", self.0)
    }
}

#[derive(Clone, Copy, Debug, clap::Args)]
pub struct Inputs {
    /// The release of kube-apiserver in the model, from 1.34 to 1.38
    #[arg(long, value_name = "RELEASE", default_value_t, value_parser = Release::parse)]
    pub kubernetes_version: Release,
    /// Size of a stored pod
    #[arg(long, value_name = "BYTES", default_value_t = POD_BYTES,
    value_parser = clap::value_parser!(u32).range(16..=1_000_000))]
    pub pod_bytes: u32,
}

impl Inputs {
    pub fn apply(self, model: Model) -> Model {
        Model {
            release: self.kubernetes_version,
            sizes: Sizes {
                pod: self.pod_bytes as usize,
                ..model.sizes
            },
            ..model
        }
    }

    pub fn sentence(self) -> String {
        let (release, bytes) = (
            self.kubernetes_version,
            number::count(self.pod_bytes.into()),
        );
        format!("This is for Kubernetes {release} with pods of {bytes} bytes.")
    }

    /// Names them in the verdict and in JSON.
    pub fn add_to(self, mut report: Report) -> Report {
        report.qualify(Tone::Plain, &self.sentence());
        report.json["kubernetes_version"] = self.kubernetes_version.to_string().into();
        report.json["pod_bytes"] = self.pod_bytes.into();
        report
    }
}

impl Default for Inputs {
    fn default() -> Self {
        Self {
            kubernetes_version: Release::default(),
            pod_bytes: POD_BYTES,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn release_is_read_as_kubectl_prints_it() {
        for text in ["1.35", "v1.35.2", "v1.35.2-eks-1"] {
            assert_eq!(Release::parse(text), Ok(Release(35)));
        }
        for text in ["1.33", "1.39", "35", "2.35", ""] {
            assert_eq!(
                Release::parse(text),
                Err("expected a release from 1.34 to 1.38".into())
            );
        }
    }
}
