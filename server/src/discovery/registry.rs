//! Client of an etcd discovery service. The operator stores the cluster size, each member registers
//! its peer URLs, and all wait until enough have registered.
//!
//! | key, under `/_etcd/registry/TOKEN` | value |
//! |---|---|
//! | `/_config/size` | initial number of members |
//! | `/members/ID` | `NAME=URL` for each peer URL, separated by commas |

use proto::etcdserverpb as pb;
use proto::mvccpb::KeyValue;

use super::Failure;
use super::call::Caller;
use crate::config::discovery::Registry;
use crate::config::{Config, Url};
use crate::tls::client_config;

const ROOT: &str = "/_etcd/registry";

/// This member's registration with the discovery service.
pub struct Registration<'a> {
    registry: &'a Registry,
    key: String,
    value: String,
    is_written: bool,
    /// Number of members registered at the last poll.
    found: usize,
    /// The endpoint that served the last poll.
    caller: Option<Caller>,
}

impl<'a> Registration<'a> {
    pub fn new(registry: &'a Registry, config: &Config) -> Self {
        let (token, id) = (&registry.token, config.member_id.0);
        Self {
            registry,
            key: format!("{ROOT}/{token}/members/{id:x}"),
            value: config.initial_cluster.to_string(),
            is_written: false,
            found: 0,
            caller: None,
        }
    }

    /// Registers this member if necessary and polls once. Returns the members in
    /// `--initial-cluster` syntax, or `None` while some are missing.
    pub fn look(&mut self) -> Result<Option<String>, Failure> {
        let (caller, size) = self.reach()?;
        let mut members = self.members(&caller)?;
        if !self.is_written {
            self.check_room(&members, size)?;
            let put = pb::PutRequest {
                key: self.key.clone().into(),
                value: self.value.clone().into(),
                ..Default::default()
            };
            let put = caller.call::<pb::PutResponse>("/etcdserverpb.KV/Put", &put);
            put.map_err(Failure::Later)?;
            self.is_written = true;
            members = self.members(&caller)?;
        }
        self.caller = Some(caller);
        // Another member may have taken the last slot first.
        self.check_room(&members, size)?;
        if members.len() < size {
            if std::mem::replace(&mut self.found, members.len()) != members.len() {
                tracing::info!(found = members.len(), size, "waiting for other members");
            }
            return Ok(None);
        }
        let values = members.into_iter().take(size).map(|(_, value)| value);
        Ok(Some(values.collect::<Vec<_>>().join(",")))
    }

    /// Finds an endpoint that has a leader and reads the cluster size from it. The last working
    /// endpoint is tried first.
    fn reach(&mut self) -> Result<(Caller, usize), Failure> {
        let mut why = String::new();
        let former = self.caller.take().map(Ok);
        let endpoints = self.registry.endpoints.iter();
        for caller in former
            .into_iter()
            .chain(endpoints.map(|it| self.log_in(it)))
        {
            let asked = caller.and_then(|caller| Ok((self.size(&caller)?, caller)));
            match asked {
                Ok((size, caller)) => return Ok((caller, size)),
                Err(Failure::Later(error)) => why = error,
                Err(never) => return Err(never),
            }
        }
        Err(Failure::Later(why))
    }

    fn log_in(&self, endpoint: &Url) -> Result<Caller, Failure> {
        let tls = endpoint.is_tls().then(|| client_config(&self.registry.tls));
        let tls = tls.transpose().map_err(Failure::Never)?;
        let mut caller = Caller {
            endpoint: endpoint.clone(),
            tls: tls.map(|tls| {
                let mut tls = rustls::ClientConfig::clone(&tls);
                tls.alpn_protocols = vec![b"h2".to_vec()];
                tls.into()
            }),
            dial_timeout: self.registry.dial_timeout,
            request_timeout: self.registry.request_timeout,
            token: None,
        };
        if let Some((name, password)) = &self.registry.user {
            let request = pb::AuthenticateRequest {
                name: name.clone(),
                password: password.clone(),
            };
            let answer = caller.call("/etcdserverpb.Auth/Authenticate", &request);
            let answer: pb::AuthenticateResponse = answer.map_err(Failure::Later)?;
            caller.token = Some(answer.token);
        }
        Ok(caller)
    }

    fn wrong(&self, why: &str) -> Failure {
        Failure::Never(format!("--discovery-token={}: {why}", self.registry.token))
    }

    fn size(&self, caller: &Caller) -> Result<usize, Failure> {
        let key = format!("{ROOT}/{}/_config/size", self.registry.token);
        let found = range(caller, &key, Vec::new())?;
        let Some(size) = found.first() else {
            return Err(self.wrong(&format!(
                "no cluster is prepared for it; put the number of its members at {key}"
            )));
        };
        let size = std::str::from_utf8(&size.value).unwrap_or_default();
        match size.parse() {
            Ok(0) | Err(_) => Err(self.wrong(&format!(
                "{key} is {size:?}, and has to be the number of members"
            ))),
            Ok(size) => Ok(size),
        }
    }

    /// The keys and values of the registered members, in registration order.
    fn members(&self, caller: &Caller) -> Result<Vec<(String, String)>, Failure> {
        let from = format!("{ROOT}/{}/members/", self.registry.token);
        let to = format!("{ROOT}/{}/members0", self.registry.token);
        let mut found = range(caller, &from, to.into())?;
        found.sort_by_key(|member| member.create_revision);
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
        let members = found.iter().map(|it| (text(&it.key), text(&it.value)));
        Ok(members.filter(|(_, value)| value.contains('=')).collect())
    }

    fn check_room(&self, members: &[(String, String)], size: usize) -> Result<(), Failure> {
        let is_in = members.iter().take(size).any(|(key, _)| *key == self.key);
        match is_in || members.len() < size {
            true => Ok(()),
            false => Err(self.wrong(&format!(
                "its {size} members are all there without this one; begin another cluster with a \
                 new token, or add this one with `etcdctl member add`"
            ))),
        }
    }
}

fn range(caller: &Caller, key: &str, range_end: Vec<u8>) -> Result<Vec<KeyValue>, Failure> {
    let request = pb::RangeRequest {
        key: key.to_owned().into(),
        range_end: range_end.into(),
        ..Default::default()
    };
    let answer = caller.call::<pb::RangeResponse>("/etcdserverpb.KV/Range", &request);
    Ok(answer.map_err(Failure::Later)?.kvs)
}
