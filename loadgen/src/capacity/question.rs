//! Parses capacity questions such as `5000 nodes, 150000 pods, 200 changes a second`.

use crate::model::Model;
use crate::typed::number;

const HELP: &str = "expected a question such as \"5000 nodes, 150000 pods, 200 changes a \
                    second\"; pods and changes are optional";

const FILLERS: [&str; 5] = ["", "and", "with", "a", "per"];

/// Clap value parser for a question. Omitted values are scaled from a published large cluster.
pub fn parse(text: &str) -> Result<Model, String> {
    let (mut nodes, mut pods, mut changes) = (None, None, None);
    let text = text.to_lowercase();
    let mut rest = text.trim().trim_end_matches(['?', '.', '!']);
    while !rest.is_empty() {
        // A number may have the letters of 1e3, 2k and 1m, with which no unit begins.
        let unit = rest.find(|c: char| c.is_alphabetic() && !"ekm".contains(c));
        let (typed, after) = rest.split_at(unit.unwrap_or(rest.len()));
        let next = after.find(|c: char| c.is_ascii_digit() || "+-.".contains(c));
        let (unit, after) = after.split_at(next.unwrap_or(after.len()));
        let words = unit.split(|c: char| c.is_whitespace() || ",;/&".contains(c));
        let words: Vec<_> = words.filter(|word| !FILLERS.contains(word)).collect();
        let part = format!("{typed}{unit}");
        let refuse = |why: &str| format!("{:?} {why}; {HELP}", part.trim_matches([' ', ',']));
        let (place, is_count) = match words[..] {
            ["node" | "nodes"] => (&mut nodes, true),
            ["pod" | "pods"] => (&mut pods, true),
            ["change" | "changes"] | ["change" | "changes", "s" | "sec" | "second"] => {
                (&mut changes, false)
            }
            _ => return Err(refuse("is no number of nodes, pods or changes a second")),
        };
        let number = number(typed.trim(), is_count).map_err(refuse)?;
        if place.replace(number).is_some() {
            return Err(refuse("repeats an earlier part"));
        }
        rest = after;
    }
    let nodes = nodes.filter(|n| *n >= 1.0);
    let nodes = nodes.ok_or(format!("a cluster has at least 1 node; {HELP}"))?;
    let mut model = Model::of_nodes(nodes as usize);
    model.pods = pods.map_or(model.pods, |pods| pods as usize);
    model.changes = changes.unwrap_or(model.changes);
    Ok(model)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn question_is_parsed_with_defaults() {
        for (text, expected) in [
            ("100 nodes", (100, 3000, 0.4)),
            ("5.000 nodes, 150.000 pods", (5000, 150_000, 20.0)),
            ("1,500 Nodes and 1 500 pods?", (1500, 1500, 6.0)),
            ("2k nodes,1.1M pods; 0,5 changes/s", (2000, 1_100_000, 0.5)),
            ("1e3 nodes 1_0 pods 1,200.5 changes", (1000, 10, 1200.5)),
            ("0.125 changes per second, 1 node.", (1, 30, 0.125)),
        ] {
            let model = parse(text).unwrap();
            assert_eq!((model.nodes, model.pods, model.changes), expected);
        }
    }

    #[test]
    fn a_refusal_names_its_cause() {
        for (text, cause) in [
            ("3 pods", "at least 1 node"),
            ("5000", "no number of nodes"),
            ("1 node, 2 nodes", "\"2 nodes\" repeats"),
            ("1 node, -5 pods", "not from 0"),
            ("2.5 nodes", "not a whole number"),
            ("15 00 nodes", "one number"),
            ("1 node, 1.500 changes", "ambiguous"),
            ("1 node, 9 changes a minute", "\"9 changes a minute\""),
        ] {
            assert!(parse(text).unwrap_err().contains(cause), "{text}");
        }
    }
}
