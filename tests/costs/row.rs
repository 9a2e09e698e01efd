//! Reads `rows.toml`, which explains the fields, and makes requests from its templates.

use std::collections::BTreeMap;

use bytes::Bytes;
use prost::Message;
use prost_reflect::DynamicMessage;
use serde::Deserialize;
use server::rpc::Method;
use tests::differ::text;
use tests::sim::grpc::path;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Row {
    pub call: Template,
    pub trips: [f64; 2],
    pub trips_at_once: Option<[f64; 2]>,
    pub n: Option<usize>,
    pub user: Option<String>,
    #[serde(default)]
    pub before: Vec<Template>,
    pub beside: Option<Template>,
    pub expect: Option<String>,
    pub refusal: Option<String>,
    pub events: Option<String>,
    pub one_turn: Option<String>,
    #[serde(default)]
    pub flags: Vec<Flag>,
}

impl Row {
    pub fn is_filled(&self) -> bool {
        self.flags.contains(&Flag::Filled)
    }
}

#[derive(Deserialize, PartialEq, Eq)]
#[serde(rename_all = "kebab-case")]
pub enum Flag {
    Steady,
    Alone,
    Uncached,
    StartsMember,
    MailPerItem,
    Filled,
}

#[derive(Deserialize)]
pub struct Rows {
    /// The calls that log each user in.
    pub users: BTreeMap<String, Vec<Template>>,
    /// By the rows' names.
    #[serde(flatten)]
    pub rows: BTreeMap<String, Row>,
}

impl Rows {
    pub fn read() -> Self {
        let text = std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/rows.toml"));
        toml::from_str(&text.unwrap()).unwrap_or_else(|error| panic!("{error}"))
    }
}

#[derive(Deserialize)]
#[serde(try_from = "String")]
pub struct Template {
    pub method: Method,
    text: String,
}

impl TryFrom<String> for Template {
    type Error = String;

    fn try_from(line: String) -> Result<Self, String> {
        let (name, text) = line.split_once(' ').unwrap_or((&line, ""));
        let method = Method::ALL.iter().find(|it| format!("{it:?}") == name);
        Ok(Self {
            method: *method.ok_or(format!("{name} is not a method"))?,
            text: text.to_owned(),
        })
    }
}

/// What the variables of a template stand for.
pub struct Values {
    pub n: usize,
    pub follower: u64,
    pub member: u64,
    /// Of the responses to the previous template.
    pub revisions: Vec<i64>,
}

/// Numbers of one width sort alike as keys, and can be joined to an ID.
fn number(index: usize) -> String {
    (1000 + index).to_string()
}

impl Template {
    pub fn is_for_each_call(&self) -> bool {
        self.text.contains("$c")
    }

    pub fn requests(&self, calls: usize, values: &Values) -> Vec<Bytes> {
        let for_items = |text: &str, variable| -> Vec<String> {
            (0..values.n)
                .map(|item| text.replace(variable, &number(item)))
                .collect()
        };
        let mut text = self.text.clone();
        // The innermost first.
        while let Some((start, end)) = text.split_once(">>") {
            let (start, part) = start.rsplit_once("<<").expect("brackets are paired");
            let variable = if part.contains("$j") { "$j" } else { "$i" };
            let mut parts = for_items(part, variable);
            parts.truncate(if variable == "$j" { 10 } else { values.n });
            text = format!("{start}{}{end}", parts.join(" "));
        }
        let text = text.replace("$follower", &values.follower.to_string());
        let text = text.replace("$member", &values.member.to_string());
        let texts = match text.contains("$i") {
            true => for_items(&text, "$i"),
            false => vec![text],
        };
        let shape = text::method(&path(self.method)).input();
        let mut encoded = BTreeMap::new();
        let mut requests = Vec::new();
        for (call, revision) in (0..calls).zip(values.revisions.iter().cycle()) {
            for text in &texts {
                let text = text.replace("$c", &number(call));
                let text = text.replace("$revision", &revision.to_string());
                let request = encoded.entry(text).or_insert_with_key(|text| {
                    let request = DynamicMessage::parse_text_format(shape.clone(), text);
                    Bytes::from(request.expect(text).encode_to_vec())
                });
                requests.push(request.clone());
            }
        }
        requests
    }
}
