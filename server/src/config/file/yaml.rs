//! Loads the first document of a YAML file into a tree, as Go's yaml.v2 does for etcd. Both parsers
//! are ports of libyaml.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::panic::catch_unwind;
use std::rc::Rc;

use libyaml_safer::{Event, EventData, Parser, ScalarStyle};

use super::scalar::{Meaning, Scalar};

const DEPTH_MAX: usize = 64;

/// The most values in a document once its aliases are expanded.
const VALUES_MAX: usize = 10_000;

const MERGE_TAG: &str = "tag:yaml.org,2002:merge";

/// Sorted by key, which is the order in which etcd applies keys that differ only in case.
pub type Map = BTreeMap<String, Rc<Node>>;

#[derive(Clone, Debug)]
pub enum Value {
    Scalar(Scalar),
    List(Vec<Rc<Node>>),
    Map(Map),
}

#[derive(Debug)]
pub struct Node {
    pub value: Value,
    /// Whether the node has an anchor that an alias refers to.
    pub is_template: Cell<bool>,
    /// How many values it holds, itself included.
    values: usize,
}

#[derive(Debug, Default)]
pub struct Document {
    /// `None` if the file has only comments.
    pub root: Option<Rc<Node>>,
    /// The keys that a mapping has twice, with the line of the one that counts.
    pub repeated: Vec<(String, u64)>,
    /// The text after the first document, which etcd does not read.
    pub rest: String,
    /// The line at which `rest` starts.
    pub rest_line: u64,
}

impl Node {
    pub fn is_null(&self) -> bool {
        matches!(&self.value, Value::Scalar(it) if it.meaning == Meaning::Null)
    }

    pub fn is_empty_text(&self) -> bool {
        matches!(&self.value, Value::Scalar(it) if it.text.is_empty())
    }
}

/// # Errors
/// One line that says where the file is not YAML.
pub fn load(bytes: &[u8]) -> Result<Document, String> {
    // Where files were joined, a byte order mark becomes part of a key for etcd. This parser would
    // take it for indentation.
    let text = client::text::decode(bytes)?.replace("\n\u{feff}", "\n\u{fffd}");
    // The parser panics on a tag without a value, as in `[!!str, a]`.
    let loaded = catch_unwind(|| Loader::load(&text));
    let loaded = loaded.map_err(|_| "invalid YAML; give each !tag a value")?;
    loaded.map_err(|why| match text.contains('\u{a0}') {
        true => {
            format!("{why}; the file has no-break spaces, which YAML does not treat as whitespace")
        }
        false => why,
    })
}

struct Loader<'a> {
    parser: Parser<&'a [u8]>,
    /// The length of the file's own text.
    len: u64,
    anchors: BTreeMap<String, Rc<Node>>,
    repeated: Vec<(String, u64)>,
}

impl Loader<'_> {
    fn load(text: &str) -> Result<Document, String> {
        // The parser needs the last line to end.
        let ended = match text.ends_with(['\n', '\r']) {
            true => text.to_owned(),
            false => format!("{text}\n"),
        };
        let mut loader = Loader {
            parser: Parser::new(),
            len: text.len() as u64,
            anchors: BTreeMap::new(),
            repeated: Vec::new(),
        };
        loader.parser.set_input(ended.as_bytes());
        // The start of the stream, then that of the document.
        loader.next()?;
        if loader.next()?.data == EventData::StreamEnd {
            return Ok(Document::default());
        }
        let first = loader.next()?;
        let root = loader.node(first, 0)?;
        let end = loader.next()?.start_mark;
        let read = text.floor_char_boundary(end.index as usize);
        Ok(Document {
            root: Some(root),
            repeated: loader.repeated,
            rest: text[read..].to_owned(),
            rest_line: end.line + 1,
        })
    }

    fn next(&mut self) -> Result<Event, String> {
        self.parser.parse().map_err(|error| {
            let line = error.problem_mark().map(|mark| mark.line + 1);
            let line = line.map(|line| format!("line {line}: "));
            let advice = match error.problem().contains("cannot start any token") {
                true => "; indent with spaces, and quote values that begin with a symbol",
                false => "",
            };
            format!("{}{}{advice}", line.unwrap_or_default(), error.problem())
        })
    }

    /// Reads the node that starts with `event`.
    fn node(&mut self, event: Event, depth: usize) -> Result<Rc<Node>, String> {
        let line = event.start_mark.line + 1;
        let at = |why: &str| format!("line {line}: {why}");
        let (anchor, value) = match event.data {
            _ if depth > DEPTH_MAX => return Err(at("the values are nested too deeply")),
            EventData::Alias { anchor } => {
                let template = self.anchors.get(&anchor);
                let template =
                    template.ok_or_else(|| at(&format!("undefined anchor &{anchor}")))?;
                template.is_template.set(true);
                (None, template.value.clone())
            }
            EventData::Scalar {
                anchor,
                tag,
                mut value,
                style,
                ..
            } => {
                if event.end_mark.index > self.len && value.ends_with('\n') {
                    // A block took in the line end that was added for the parser.
                    value.pop();
                }
                let scalar = Scalar::new(value, tag.as_deref(), style == ScalarStyle::Plain);
                (anchor, Value::Scalar(scalar.map_err(|why| at(&why))?))
            }
            EventData::SequenceStart { anchor, .. } => (anchor, Value::List(self.list(depth)?)),
            EventData::MappingStart { anchor, .. } => (anchor, Value::Map(self.map(depth)?)),
            _ => return Err(at("a value is missing")),
        };
        let values = 1 + match &value {
            Value::Scalar(_) => 0,
            Value::List(items) => items.iter().map(|item| item.values).sum(),
            Value::Map(map) => map.values().map(|item| item.values).sum(),
        };
        if values > VALUES_MAX {
            return Err(at(&format!("there are more than {VALUES_MAX} values")));
        }
        let node = Rc::new(Node {
            value,
            is_template: Cell::new(false),
            values,
        });
        self.anchors.extend(anchor.map(|name| (name, node.clone())));
        Ok(node)
    }

    fn list(&mut self, depth: usize) -> Result<Vec<Rc<Node>>, String> {
        let mut items = Vec::new();
        loop {
            match self.next()? {
                event if event.data == EventData::SequenceEnd => return Ok(items),
                event => items.push(self.node(event, depth + 1)?),
            }
        }
    }

    /// Whatever comes later in the file wins, even a merge over a key of the mapping itself.
    fn map(&mut self, depth: usize) -> Result<Map, String> {
        let (mut map, mut own) = (Map::new(), BTreeSet::new());
        loop {
            let event = self.next()?;
            if event.data == EventData::MappingEnd {
                return Ok(map);
            }
            let (line, is_merge) = (event.start_mark.line + 1, is_merge(&event.data));
            let key = self.node(event, depth + 1)?;
            let event = self.next()?;
            let value = self.node(event, depth + 1)?;
            let Value::Scalar(Scalar { text: key, .. }) = &key.value else {
                return Err(format!(
                    "line {line}: a key is not a name; is a {{{{ placeholder }}}} left unfilled?"
                ));
            };
            if is_merge {
                let why = || format!("line {line}: << takes a mapping or a list of mappings");
                merge(&mut map, &value).ok_or_else(why)?;
                continue;
            }
            if !own.insert(key.clone()) {
                self.repeated.push((key.clone(), line));
            }
            map.insert(key.clone(), value);
        }
    }
}

fn is_merge(key: &EventData) -> bool {
    matches!(key, EventData::Scalar { value, tag, plain_implicit, .. }
        if value == "<<" && (*plain_implicit || tag.as_deref() == Some(MERGE_TAG)))
}

/// In a list of mappings, the first wins.
fn merge(map: &mut Map, from: &Rc<Node>) -> Option<()> {
    let sources = match &from.value {
        Value::List(sources) => sources,
        _ => std::slice::from_ref(from),
    };
    for source in sources.iter().rev() {
        let Value::Map(source) = &source.value else {
            return None;
        };
        map.extend(source.clone());
    }
    Some(())
}
