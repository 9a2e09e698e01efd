//! The manifest of a member's static pod.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use serde_json::Value;
use server::config::file::scalar::Meaning;
use server::config::file::yaml;
use server::config::{Url, urls};
use server::fatal::Exit;
use server::whole_file;

/// The kubelet runs the manifests in this directory.
pub const RUNNING: &str = "manifests";

pub struct Manifest {
    pub path: PathBuf,
    pub is_running: bool,
    pub pod: Value,
    text: String,
}

impl Manifest {
    /// Reads the file `name` of a running pod, or else that of a stopped one in `dir` itself.
    pub fn find(dir: &Path, name: &str) -> Result<Self, Exit> {
        let running = dir.join(RUNNING).join(name);
        for (path, is_running) in [(running.clone(), true), (dir.join(name), false)] {
            let bad = |why: String| Exit::BadConfig(format!("{}: {why}", path.display()));
            let text = match std::fs::read_to_string(&path) {
                Err(error) if error.kind() == ErrorKind::NotFound => continue,
                read => read.map_err(|error| bad(error.to_string()))?,
            };
            let pod = yaml::load(text.as_bytes())
                .map_err(bad)?
                .root
                .map_or(Value::Null, |it| to_json(&it));
            return Ok(Self {
                path,
                is_running,
                pod,
                text,
            });
        }
        Err(Exit::BadConfig(format!(
            "neither {} nor {} exists",
            running.display(),
            dir.join(name).display()
        )))
    }

    pub fn flag(&self, name: &str) -> Result<&str, Exit> {
        let words = ["command", "args"]
            .into_iter()
            .flat_map(|list| items(&self.container()[list]));
        let mut flags = words.filter_map(|word| word.as_str()?.split_once('='));
        let last = flags.rfind(|(flag, _)| flag.trim_start_matches('-') == name);
        last.map(|it| it.1)
            .filter(|it| !it.is_empty())
            .ok_or_else(|| self.bad(&format!("the command has no --{name}=VALUE")))
    }

    /// One that a flag lists: if possible on loopback, which is what kube-apiserver calls.
    pub fn url(&self, flag: &str) -> Result<Url, Exit> {
        let all = urls::parse_list(self.flag(flag)?)
            .map_err(|why| self.bad(&format!("--{flag}: {why}")))?;
        all.into_iter()
            .min_by_key(|it| !matches!(it.server_name(), "127.0.0.1" | "::1" | "localhost"))
            .ok_or_else(|| self.bad(&format!("--{flag} is empty")))
    }

    /// Where the node has all of the member's data.
    pub fn data_dir(&self) -> Result<PathBuf, Exit> {
        match ["wal-dir", "config-file"]
            .iter()
            .find(|it| self.flag(it).is_ok())
        {
            Some(flag) => Err(self.bad(&format!("the steps for kubeadm do not cover --{flag}"))),
            None => self.host_path("data-dir"),
        }
    }

    /// To call the member from its node, with kubeadm's certificate for health checks.
    pub fn client(&self) -> Result<client::Options, Exit> {
        let authority = self.host_path("trusted-ca-file")?;
        let listened = self.url("listen-client-urls")?;
        Ok(client::Options {
            endpoints: vec![
                listened
                    .as_str()
                    .replace("//0.0.0.0:", "//127.0.0.1:")
                    .replace("//[::]:", "//[::1]:"),
            ],
            cert: Some(authority.with_file_name("healthcheck-client.crt")),
            key: Some(authority.with_file_name("healthcheck-client.key")),
            cacert: Some(authority),
            ..client::Options::default()
        })
    }

    pub fn image(&self) -> Result<&str, Exit> {
        self.container()["image"]
            .as_str()
            .ok_or_else(|| self.bad("the container has no image"))
    }

    /// Leaves the rest of the file as the operator has it.
    pub fn save_with_image(&self, image: &str) -> Result<(), Exit> {
        save(&self.path, &self.text.replace(self.image()?, image))
    }

    pub fn bad(&self, why: &str) -> Exit {
        Exit::BadConfig(format!("{}: {why}", self.path.display()))
    }

    /// A patch may have put others before it.
    pub fn container(&self) -> &Value {
        items(&self.pod["spec"]["containers"])
            .iter()
            .find(|it| it["name"] == "etcd")
            .unwrap_or(&Value::Null)
    }

    /// Where the node has the path that `flag` gives in the container.
    fn host_path(&self, flag: &str) -> Result<PathBuf, Exit> {
        let path = Path::new(self.flag(flag)?);
        let find = || {
            let mounts = items(&self.container()["volumeMounts"]).iter();
            let around = mounts
                .filter_map(|it| Some((it, path.strip_prefix(it["mountPath"].as_str()?).ok()?)));
            let (mount, rest) = around.min_by_key(|(_, rest)| rest.components().count())?;
            let volume = items(&self.pod["spec"]["volumes"])
                .iter()
                .find(|it| it["name"] == mount["name"])?;
            let root = Path::new(volume["hostPath"]["path"].as_str()?);
            Some(
                root.join(mount["subPath"].as_str().unwrap_or_default())
                    .join(rest)
                    .components()
                    .collect(),
            )
        };
        find().ok_or_else(|| self.bad(&format!("--{flag} is not on a hostPath volume")))
    }
}

/// The kubelet never sees half of it, since it skips the hidden file that is written first.
pub fn save(path: &Path, text: &str) -> Result<(), Exit> {
    whole_file::write_with(path, |out| out.write_all(text.as_bytes()))
        .map_err(|error| Exit::cannot_create(path, &error))
}

fn items(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

fn to_json(node: &yaml::Node) -> Value {
    match &node.value {
        yaml::Value::List(all) => all.iter().map(|it| to_json(it)).collect(),
        yaml::Value::Map(all) => all.iter().map(|(key, it)| (key, to_json(it))).collect(),
        yaml::Value::Scalar(scalar) => match scalar.meaning {
            Meaning::Null => Value::Null,
            Meaning::Bool(it) => it.into(),
            Meaning::Whole(it) if let Ok(it) = i64::try_from(it) => it.into(),
            Meaning::Whole(_) | Meaning::Text => scalar.text.clone().into(),
        },
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    const POD: &str = "\u{feff}spec:\r
  containers:
  - {name: sidecar, command: [other, --data-dir=/other]}
  - name: etcd
    command: [etcd, --data-dir=/var/lib/etcd, '--data-dir=/data/store/', MORE]
    volumeMounts: [{name: all, mountPath: /}, {name: data, mountPath: /data}]
  volumes: [{name: all, emptyDir: {}}, {name: data, hostPath: {path: /mnt/fast disk}}]
";

    #[test]
    fn member_is_called_on_loopback() {
        let dir = tempfile::tempdir().unwrap();
        let flag = "'--listen-client-urls=https://127.0.0.1:2379,https://10.0.0.1:2379'";
        std::fs::write(dir.path().join("etcd.yaml"), POD.replace("MORE", flag)).unwrap();
        let url = Manifest::find(dir.path(), "etcd.yaml")
            .unwrap()
            .url("listen-client-urls");
        assert_eq!(url.unwrap().as_str(), "https://127.0.0.1:2379");
    }

    #[test]
    fn data_directory_is_the_one_that_the_pod_uses() {
        let dir = tempfile::tempdir().unwrap();
        let with = |flag| {
            std::fs::write(dir.path().join("etcd.yaml"), POD.replace("MORE", flag)).unwrap();
            Manifest::find(dir.path(), "etcd.yaml").unwrap().data_dir()
        };
        assert_eq!(
            with("--name=a").unwrap().to_str(),
            Some("/mnt/fast disk/store")
        );
        assert!(
            with("--data-dir=/tmp")
                .unwrap_err()
                .line()
                .contains("hostPath")
        );
        assert!(
            with("--wal-dir=/data/wal")
                .unwrap_err()
                .line()
                .contains("--wal-dir")
        );
    }
}
