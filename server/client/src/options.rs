//! The connection options that all commands share.

use std::fs::File;
use std::io::Read;
use std::path::PathBuf;
use std::time::Duration;

use clap::ArgAction;
use clap::builder::BoolishValueParser;

use crate::endpoint::Endpoint;
use crate::status::Status;
use crate::{span, text};

pub const DEFAULT_ENDPOINT: &str = "127.0.0.1:2379";
const PASSWORD_FILE_BYTES_MAX: usize = 4096;

/// Connection options, named as in etcdctl.
#[derive(Clone, Debug, clap::Args, serde::Deserialize, serde::Serialize)]
pub struct Options<S: Default = ()> {
    /// Comma-separated servers: HOST:PORT, http://HOST:PORT, https://HOST:PORT, unix://PATH or
    /// unixs://PATH. HOST:PORT and unix:// use TLS if a TLS option is given
    #[arg(long, value_delimiter = ',', default_value = DEFAULT_ENDPOINT)]
    pub endpoints: Vec<String>,
    /// CA bundle for verifying servers [default: system roots]
    #[arg(long, value_name = "FILE")]
    pub cacert: Option<PathBuf>,
    /// Client certificate file
    #[arg(long, value_name = "FILE", requires = "key")]
    pub cert: Option<PathBuf>,
    /// Client private key file
    #[arg(long, value_name = "FILE", requires = "cert")]
    pub key: Option<PathBuf>,
    /// Skips verification of server certificates
    #[arg(long, value_name = "BOOL", action = ArgAction::Set, num_args = 0..=1,
          require_equals = true, default_value_t = false, default_missing_value = "true",
          value_parser = BoolishValueParser::new())]
    pub insecure_skip_tls_verify: bool,
    /// With =false, endpoints without a scheme use TLS even if no other TLS option is given
    #[arg(long, value_name = "BOOL", action = ArgAction::Set, num_args = 0..=1,
          require_equals = true, default_value_t = true, default_missing_value = "true",
          value_parser = BoolishValueParser::new())]
    pub insecure_transport: bool,
    /// User name and password, such as root:secret; only the name if the password comes
    /// from elsewhere
    #[arg(long, value_name = "NAME:PASSWORD")]
    pub user: Option<String>,
    /// Password of --user
    #[arg(long, requires = "user")]
    pub password: Option<String>,
    /// File whose one line is the password of --user
    #[arg(long = "password-file", value_name = "FILE", value_parser = read_password)]
    #[arg(requires = "user", conflicts_with = "password")]
    pub password_from_file: Option<String>,
    /// Connection timeout, such as 2s; a plain number is milliseconds
    #[arg(long, value_name = "SPAN", default_value = "5s", value_parser = milliseconds)]
    pub dial_timeout: u64,
    // State of the caller's, common to every connection made with these options.
    #[arg(skip)]
    pub shared: S,
}

/// Reads a password file. It is read once, since it may be a pipe.
pub fn read_password(path: &str) -> Result<String, String> {
    let (mut bytes, limit) = (Vec::new(), PASSWORD_FILE_BYTES_MAX);
    let read = File::open(path).and_then(|it| it.take(limit as u64 + 1).read_to_end(&mut bytes));
    if read.map_err(|error| error.to_string())? > limit {
        return Err(format!("the file is larger than {limit} bytes"));
    }
    let text = text::decode(&bytes)?;
    // Spaces may belong to the password, or even be all of it.
    let has_words = !text.trim().is_empty();
    let is_blank = |line: &str| line.is_empty() || has_words && line.trim().is_empty();
    match Vec::from_iter(text.split(['\r', '\n']).filter(|it| !is_blank(it)))[..] {
        [] => Err("the file is empty".to_owned()),
        [line] => Ok(line.to_owned()),
        _ => Err("the file has more than one line".to_owned()),
    }
}

fn milliseconds(text: &str) -> Result<u64, String> {
    let with_unit = |_| span::parse(text).map(|span| span.as_millis() as u64);
    text.parse().or_else(with_unit)
}

impl<S: Default> Default for Options<S> {
    fn default() -> Self {
        Self {
            endpoints: vec![DEFAULT_ENDPOINT.to_owned()],
            cacert: None,
            cert: None,
            key: None,
            insecure_skip_tls_verify: false,
            insecure_transport: true,
            user: None,
            password: None,
            password_from_file: None,
            dial_timeout: 5000,
            shared: S::default(),
        }
    }
}

impl<S: Default> Options<S> {
    /// Parses the endpoints.
    ///
    /// # Errors
    /// The list is empty or has an invalid endpoint, which the message names.
    pub fn parsed_endpoints(&self) -> Result<Vec<Endpoint>, String> {
        let has_files = self.cacert.is_some() || self.cert.is_some();
        let wants_tls = has_files || self.insecure_skip_tls_verify || !self.insecure_transport;
        let parse = |text: &String| Endpoint::parse(text.trim(), wants_tls);
        let all: Vec<Endpoint> = self.endpoints.iter().map(parse).collect::<Result<_, _>>()?;
        if all.is_empty() {
            return Err("no endpoint was given".to_owned());
        }
        Ok(all)
    }

    /// The endpoint that `number` selects round-robin.
    pub fn endpoint(&self, number: usize) -> Result<Endpoint, Status> {
        let all = self.parsed_endpoints();
        let mut all = all.map_err(|why| Status::new(Status::INVALID_ARGUMENT, why))?;
        Ok(all.swap_remove(number % all.len()))
    }

    pub fn dial_limit(&self) -> Duration {
        Duration::from_millis(self.dial_timeout)
    }

    /// The user's name and password, if any.
    pub fn login(&self) -> Result<Option<(String, String)>, Status> {
        let Some(user) = &self.user else {
            return Ok(None);
        };
        if let Some(password) = self.password.as_ref().or(self.password_from_file.as_ref()) {
            return Ok(Some((user.clone(), password.clone())));
        }
        let (name, password) = user.split_once(':').ok_or_else(|| {
            let text = "--user must be NAME:PASSWORD, or give --password-file or --password";
            Status::new(Status::INVALID_ARGUMENT, text)
        })?;
        Ok(Some((name.to_owned(), password.to_owned())))
    }
}
