//! Authentication settings: `--auth-token` and related flags.

use std::path::PathBuf;
use std::time::Duration;

use client::span;

use super::Flags;

/// Valid bcrypt costs.
const COSTS: std::ops::RangeInclusive<u32> = 4..=31;

pub const COST_DEFAULT: u32 = 10;

/// JWT lifetime unless `ttl=` is given.
const JWT_TTL: Duration = Duration::from_secs(300);

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuthConfig {
    pub tokens: Tokens,
    /// Applies to newly hashed passwords.
    pub bcrypt_cost: u32,
    /// How long a simple token stays valid after its last use.
    pub token_ttl: Duration,
}

/// The kind of token issued at login.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Tokens {
    /// `--auth-token` is empty: nobody can log in, and only certificates name users.
    None,
    /// Random strings stored by the cluster.
    Simple,
    /// Signed JSON Web Tokens.
    Jwt(JwtConfig),
}

/// JWT signing settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JwtConfig {
    /// The JWT `alg` name, such as `RS256` or `HS512`.
    pub method: String,
    pub public_key: Option<PathBuf>,
    /// Without a private key, tokens can be verified but not issued.
    pub private_key: Option<PathBuf>,
    pub ttl: Duration,
}

impl AuthConfig {
    pub(super) fn new(flags: &Flags, notes: &mut Vec<String>) -> Result<Self, String> {
        let mut cost = flags.bcrypt_cost;
        if !COSTS.contains(&cost) {
            // Fall back to the default, as etcd does.
            notes.push(format!(
                "--bcrypt-cost {cost} is outside 4 to 31; using {COST_DEFAULT}"
            ));
            cost = COST_DEFAULT;
        }
        let ttl_s = match flags.auth_token_ttl {
            0 => 300,
            seconds => seconds,
        };
        Ok(Self {
            tokens: tokens(&flags.auth_token, notes)?,
            bcrypt_cost: cost,
            token_ttl: Duration::from_secs(ttl_s.into()),
        })
    }
}

fn tokens(text: &str, notes: &mut Vec<String>) -> Result<Tokens, String> {
    let (kind, options) = text.split_once(',').unwrap_or((text, ""));
    match kind {
        "" => return Ok(Tokens::None),
        "simple" => return Ok(Tokens::Simple),
        "jwt" => {}
        _ => return Err(format!("{kind:?}: give simple or jwt,sign-method=...")),
    }
    let mut config = JwtConfig {
        method: String::new(),
        public_key: None,
        private_key: None,
        ttl: JWT_TTL,
    };
    let mut seen = Vec::new();
    for option in options.split(',').filter(|option| !option.is_empty()) {
        let (name, value) = option
            .split_once('=')
            .filter(|(_, value)| !value.contains('='))
            .ok_or_else(|| format!("{option:?} is not NAME=VALUE"))?;
        if seen.contains(&name) {
            return Err(format!("{name} is given twice"));
        }
        seen.push(name);
        let file = Some(value)
            .filter(|value| !value.is_empty())
            .map(PathBuf::from);
        match name {
            "sign-method" => value.clone_into(&mut config.method),
            "pub-key" => config.public_key = file,
            "priv-key" => config.private_key = file,
            "ttl" if value.is_empty() => {}
            "ttl" => config.ttl = span::parse(value).map_err(|why| format!("ttl: {why}"))?,
            _ => notes.push(format!("--auth-token: ignoring unknown option {name}")),
        }
    }
    match config.method.is_empty() {
        true => Err("jwt requires a sign-method, such as sign-method=RS256".to_owned()),
        false => Ok(Tokens::Jwt(config)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Result<Tokens, String> {
        tokens(text, &mut Vec::new())
    }

    #[test]
    fn jwt_options_parse_as_in_etcd() {
        assert_eq!(parse("simple"), Ok(Tokens::Simple));
        let jwt = parse("jwt,pub-key=a.pub,priv-key=a.key,sign-method=RS256,ttl=10m");
        let config = JwtConfig {
            method: "RS256".to_owned(),
            public_key: Some("a.pub".into()),
            private_key: Some("a.key".into()),
            ttl: Duration::from_secs(600),
        };
        assert_eq!(jwt, Ok(Tokens::Jwt(config)));
        for bad in [
            "token",
            "jwt",
            "jwt,sign-method",
            "jwt,sign-method=RS256,sign-method=RS256",
            "jwt,sign-method=RS256,ttl=soon",
        ] {
            assert!(parse(bad).is_err(), "{bad}");
        }
    }
}
