//! Client of an etcd discovery service. The operator stores the cluster size, each member registers
//! its peer URLs, and all wait until enough have registered.
//!
//! | key, under `/_etcd/registry/TOKEN` | value |
//! |---|---|
//! | `/_config/size` | initial number of members |
//! | `/members/ID` | `NAME=URL` for each peer URL, separated by commas |

use client::{Dialler, Endpoint};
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
    pub fn poll(&mut self) -> Result<Option<String>, Failure> {
        let (caller, size) = self.find_endpoint()?;
        let mut members = self.members(&caller)?;
        if !self.is_written {
            self.check_not_full(&members, size)?;
            let put = pb::PutRequest {
                key: self.key.clone().into(),
                value: self.value.clone().into(),
                ..Default::default()
            };
            let put = caller.call::<pb::PutResponse>("/etcdserverpb.KV/Put", &put);
            put.map_err(Failure::Retry)?;
            self.is_written = true;
            members = self.members(&caller)?;
        }
        self.caller = Some(caller);
        // Another member may have taken the last slot first.
        self.check_not_full(&members, size)?;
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
    fn find_endpoint(&mut self) -> Result<(Caller, usize), Failure> {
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
                Err(Failure::Retry(error)) => why = error,
                Err(fatal) => return Err(fatal),
            }
        }
        Err(Failure::Retry(why))
    }

    fn log_in(&self, endpoint: &Url) -> Result<Caller, Failure> {
        let tls = endpoint.is_tls().then(|| client_config(&self.registry.tls));
        let mut caller = Caller {
            dialler: Dialler {
                endpoint: Endpoint::parse(endpoint.as_str(), false).map_err(Failure::Retry)?,
                tls: tls.transpose().map_err(Failure::Fatal)?,
                timeout: self.registry.dial_timeout,
            },
            request_timeout: self.registry.request_timeout,
            token: None,
        };
        if let Some((name, password)) = &self.registry.user {
            let request = pb::AuthenticateRequest {
                name: name.clone(),
                password: password.clone(),
            };
            let answer = caller.call("/etcdserverpb.Auth/Authenticate", &request);
            let answer: pb::AuthenticateResponse = answer.map_err(Failure::Retry)?;
            caller.token = Some(answer.token);
        }
        Ok(caller)
    }

    /// The message leaves out the token, with which anybody could join the new cluster.
    fn token_error(&self, why: &str) -> Failure {
        let why = why.replace(
            &format!("{ROOT}/{}/", self.registry.token),
            &format!("{ROOT}/TOKEN/"),
        );
        Failure::Fatal(format!("--discovery-token: {why}"))
    }

    fn size(&self, caller: &Caller) -> Result<usize, Failure> {
        let key = format!("{ROOT}/{}/_config/size", self.registry.token);
        let found = range(caller, &key, Vec::new())?;
        let Some(size) = found.first() else {
            return Err(self.token_error(&format!(
                "cluster size is not set; put the number of members at {key}"
            )));
        };
        let size = std::str::from_utf8(&size.value).unwrap_or_default();
        match size.parse() {
            Ok(0) | Err(_) => {
                Err(self.token_error(&format!("invalid cluster size {size:?} at {key}")))
            }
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

    fn check_not_full(&self, members: &[(String, String)], size: usize) -> Result<(), Failure> {
        let is_in = members.iter().take(size).any(|(key, _)| *key == self.key);
        match is_in || members.len() < size {
            true => Ok(()),
            false => Err(self.token_error(&format!(
                "the cluster already has its size of {size}; start another cluster with a new \
                 token, or add this member with `etcdctl member add`"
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
    Ok(answer.map_err(Failure::Retry)?.kvs)
}
