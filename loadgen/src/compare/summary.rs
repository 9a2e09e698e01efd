//! Pairs the figures of two runs and builds the `compare` report.

use std::collections::{HashMap, VecDeque};

use serde_json::{Value, json};

use super::context::{self, Difference};
use super::figures::{self, Figure};
use crate::report::saved::{Saved, items, text};
use crate::report::{self, Part, Report, Table, Tone, number};

/// Longer text is cut in tables, where it would widen every row.
const CELL_COLUMNS: usize = 72;
/// A longer setting continues on the next rows, so that both runs stay in view.
const SETTING_CHARS: usize = 32;

/// One figure in both runs, or in one of them.
struct Pair<'a> {
    figure: &'a Figure,
    a: Option<&'a Figure>,
    b: Option<&'a Figure>,
}

impl Pair<'_> {
    fn ratio(&self) -> Option<f64> {
        let (a, b) = (self.a?.value, self.b?.value);
        (a > 0.0 && b >= 0.0).then(|| b / a)
    }

    /// `A`, `B` or `same`. Estimates are not ranked: a faster server is planned a larger store.
    fn winner(&self, within: u32) -> Option<&'static str> {
        let measured = |one: Option<&Figure>| Some(one.filter(|one| !one.is_estimate)?.value);
        let (a, b) = (measured(self.a)?, measured(self.b)?);
        Some(
            if (a - b).abs() <= a.abs().min(b.abs()) * f64::from(within) / 100.0 {
                "same"
            } else if (b > a) == self.figure.higher_is_better {
                "B"
            } else {
                "A"
            },
        )
    }

    fn direction(&self) -> &'static str {
        if self.figure.higher_is_better {
            "higher"
        } else {
            "lower"
        }
    }

    fn row(&self, within: u32) -> [String; 6] {
        let value = |one: Option<&Figure>| match one {
            Some(one) if one.is_estimate => format!("~{}", one.unit.show(one.value)),
            Some(one) => one.unit.show(one.value),
            None => "–".to_owned(),
        };
        [
            cell(&self.figure.name),
            value(self.a),
            value(self.b),
            self.ratio().map_or("–".to_owned(), number::plain),
            self.direction().to_owned(),
            self.winner(within).unwrap_or("–").to_owned(),
        ]
    }

    fn json(&self, within: u32) -> Value {
        json!({
            "group": self.figure.group, "name": self.figure.name, "unit": self.figure.unit,
            "a": self.a.map(|one| one.value), "b": self.b.map(|one| one.value),
            "estimated": self.a.iter().chain(&self.b).any(|one| one.is_estimate),
            "ratio": self.ratio(), "better": self.direction(), "winner": self.winner(within),
        })
    }
}

/// Pairs figures by group and name, repeated ones in their order, and keeps each group together.
fn pairs<'a>(a: &'a [Figure], b: &'a [Figure]) -> Vec<Pair<'a>> {
    let mut pairs = Vec::new();
    let mut unpaired: HashMap<_, VecDeque<usize>> = HashMap::new();
    for figure in a {
        unpaired
            .entry((&figure.group, &figure.name))
            .or_default()
            .push_back(pairs.len());
        pairs.push(Pair {
            figure,
            a: Some(figure),
            b: None,
        });
    }
    for figure in b {
        match unpaired
            .get_mut(&(&figure.group, &figure.name))
            .and_then(VecDeque::pop_front)
        {
            Some(at) => pairs[at].b = Some(figure),
            None => pairs.push(Pair {
                figure,
                a: None,
                b: Some(figure),
            }),
        }
    }
    let mut first = HashMap::new();
    for (at, figure) in a.iter().chain(b).enumerate() {
        first.entry(&figure.group).or_insert(at);
    }
    pairs.sort_by_key(|pair| first[&pair.figure.group]);
    pairs
}

fn cell(text: &str) -> String {
    console::truncate_str(&report::clean(text), CELL_COLUMNS, "…").into_owned()
}

fn differed(differences: &[Difference]) -> Part {
    if differences.is_empty() {
        return Part::Text("The recorded settings, machine and server are the same.".to_owned());
    }
    let rows = |one: &Difference| {
        let absent = if one.name.starts_with("--") {
            "not given"
        } else {
            "not recorded"
        };
        let [a, b] = [&one.a, &one.b].map(|value| value.as_deref().unwrap_or(absent));
        let cells = [one.section, &one.name, a, b]
            .map(|text| report::clean(text).chars().collect::<Vec<_>>());
        (0..).map_while(move |n| {
            let row = cells.each_ref().map(|cell| {
                cell.chunks(SETTING_CHARS)
                    .nth(n)
                    .map_or(String::new(), String::from_iter)
            });
            row.iter().any(|cell| !cell.is_empty()).then_some(row)
        })
    };
    let columns = ["in", "what", "A", "B"];
    Part::Table(Table::new(
        "What differed",
        columns,
        differences.iter().flat_map(rows),
    ))
}

fn verdict(pairs: &[Pair<'_>], within: u32) -> (Tone, String) {
    let [better, worse, same] = ["B", "A", "same"].map(|who| {
        pairs
            .iter()
            .filter(|pair| pair.winner(within) == Some(who))
            .count()
    });
    let tone = match (better, worse) {
        (_, 0) => Tone::Good,
        (0, _) => Tone::Bad,
        _ => Tone::Fair,
    };
    let all = better + worse + same;
    let text = format!(
        "Of {all} figures, B is better in {better}, worse in {worse} and within {within}% of A in \
         {same}."
    );
    (tone, text)
}

fn source(run: &Saved) -> Value {
    json!({ "file": run.name, "began": run.json["began"], "summary": run.json["summary"] })
}

pub fn report(runs: [&Saved; 2], within: u32) -> Result<Report, String> {
    let [a, b] = runs;
    let figures = [figures::of(a, b), figures::of(b, a)];
    if let Some(at) = figures.iter().position(Vec::is_empty) {
        return Err(format!("{} holds no results", runs[at].name));
    }
    let pairs = pairs(&figures[0], &figures[1]);
    if pairs.iter().all(|pair| pair.winner(within).is_none()) {
        return Err(format!(
            "{} and {} measured nothing in common",
            a.name, b.name
        ));
    }
    let differences = context::differences([&a.json, &b.json]);
    let mut parts = Vec::new();
    for (side, run) in ["A", "B"].into_iter().zip(runs) {
        let summary = &run.json["summary"];
        let (began, verdict) = (text(&run.json["began"]), text(&summary["verdict"]));
        parts.push(Part::Text(format!("{side}, {began}: {verdict}")));
        let warnings = items(&summary["warnings"]).iter();
        parts.extend(warnings.map(|one| Part::Warning(format!("{side}: {}", text(one)))));
    }
    parts.push(differed(&differences));
    for group in pairs.chunk_by(|one, next| one.figure.group == next.figure.group) {
        let columns = ["figure", "A", "B", "B / A", "better is", "ahead"];
        let rows = group.iter().map(|pair| pair.row(within));
        parts.push(Part::Table(Table::new(
            cell(&group[0].figure.group),
            columns,
            rows,
        )));
    }
    if figures.iter().flatten().any(|one| one.is_estimate) {
        parts.push(Part::Text(
            "~ marks an estimate, which is not ranked.".to_owned(),
        ));
    }
    Ok(Report {
        command: "compare",
        title: format!("Two runs of {}", a.command),
        verdict: Some(verdict(&pairs, within)),
        facts: report::facts([("A", a.name.clone()), ("B", b.name.clone())]),
        parts,
        json: json!({
            "compared": a.command, "a": source(a), "b": source(b), "differences": differences,
            "figures": pairs.iter().map(|pair| pair.json(within)).collect::<Vec<_>>(),
        }),
    })
}
