//! Pairs the figures of two runs and builds the `compare` report.

use std::collections::{BTreeSet, HashMap, VecDeque};

use serde_json::{Value, json};

use super::context::{self, Difference};
use super::figures;
use super::rank::{self, Figure};
use crate::report::saved::{Saved, items, text};
use crate::report::{self, HeatCell, Part, Report, Table, Tone, number};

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

    fn winner(&self, within: u32) -> Result<&'static str, &'static str> {
        let (a, b) = self.a.zip(self.b).ok_or("in one run only")?;
        rank::winner(a, b, within)
    }

    /// Fully coloured where one run is ahead fourfold.
    fn heat_cell(&self, within: u32) -> Option<HeatCell> {
        let ratio = self.ratio()?;
        let (text, heat) = (number::plain(ratio), ratio.log(4.0).abs());
        let (text, heat) = match self.winner(within) {
            Ok("A") => (text, -heat),
            Ok("B") => (text, heat),
            Ok(_) => (text, 0.0),
            Err(_) => (text + "?", 0.0),
        };
        let labels = self.figure.cell.clone()?;
        Some(HeatCell { labels, text, heat })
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
            self.winner(within)
                .map_or_else(|why| format!("– ({why})"), str::to_owned),
        ]
    }

    fn json(&self, within: u32) -> Value {
        json!({
            "group": self.figure.group, "name": self.figure.name, "unit": self.figure.unit,
            "a": self.a.map(|one| one.value), "b": self.b.map(|one| one.value),
            "estimated": self.a.iter().chain(&self.b).any(|one| one.is_estimate),
            "ratio": self.ratio(), "better": self.direction(), "winner": self.winner(within).ok(),
            "not_ranked": self.winner(within).err(),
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
            .filter(|pair| pair.winner(within) == Ok(who))
            .count()
    });
    let all = better + worse + same;
    let reasons: BTreeSet<_> = pairs
        .iter()
        .filter_map(|it| it.winner(within).err())
        .collect();
    let tone = match (better, worse) {
        (_, 0) if 2 * all > pairs.len() => Tone::Good,
        (0, 1..) => Tone::Bad,
        _ => Tone::Fair,
    };
    let mut text = match all {
        0 => "Neither run is shown to be ahead.".to_owned(),
        _ => format!(
            "Of {all} figures, B is better in {better}, worse in {worse} and within {within}% of A \
             in {same}."
        ),
    };
    if all < pairs.len() {
        let reasons = Vec::from_iter(reasons).join(", ");
        text += &format!(" Not ranked: {} ({reasons}).", pairs.len() - all);
    }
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
    if pairs.iter().all(|pair| pair.a.zip(pair.b).is_none()) {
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
    parts.push(Part::Heading("Figures".to_owned()));
    let mut tables = vec![differed(&differences)];
    for group in pairs.chunk_by(|one, next| one.figure.group == next.figure.group) {
        let name = cell(&group[0].figure.group);
        if group[0].figure.cell.is_some() {
            let title = format!("{name}: B / A (blue: B ahead; orange: A ahead; ?: not ranked)");
            let cells = group.iter().filter_map(|pair| pair.heat_cell(within));
            parts.push(Part::Table(Table::heat_map(&title, cells)));
        }
        let columns = ["figure", "A", "B", "B / A", "better is", "ahead"];
        let rows = group.iter().map(|pair| pair.row(within));
        tables.push(Part::Table(Table::new(name, columns, rows)));
    }
    parts.extend(tables);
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
