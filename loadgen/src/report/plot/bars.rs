//! Horizontal bar charts. Each bar is labelled with its name and value, so no legend is needed.

use super::svg::{LINE, Svg, fitted, text_width};
use super::{COLOURS, Form, empty};
use crate::report::number;

const ROW: f64 = 24.0;
/// Extra pixels between groups.
const GAP: f64 = 8.0;
const BAR: f64 = 16.0;

type Groups = [(String, Vec<(String, f64)>)];

enum Row<'a> {
    Heading(&'a str),
    Bar {
        name: &'a str,
        value: f64,
        colour: usize,
    },
}

/// Flattens groups into rows. If every group has just one bar and these share a name, the group
/// names label the bars and there are no headings.
fn rows(groups: &Groups) -> Vec<Row<'_>> {
    let single = groups.iter().all(|(_, bars)| {
        let same = |name: &str| groups[0].1.first().is_some_and(|first| first.0 == name);
        bars.len() == 1 && same(&bars[0].0)
    });
    let mut names: Vec<&str> = Vec::new();
    let mut rows = Vec::new();
    for (group, bars) in groups {
        if !single && !group.is_empty() {
            rows.push(Row::Heading(group));
        }
        for (name, value) in bars {
            let known = names.iter().position(|known| known == name);
            let colour = known.unwrap_or_else(|| {
                names.push(name);
                names.len() - 1
            });
            rows.push(Row::Bar {
                name: if single && !group.is_empty() {
                    group
                } else {
                    name
                },
                value: *value,
                colour: colour % COLOURS,
            });
        }
    }
    rows
}

pub(super) fn draw(form: Form, title: &str, label: &str, groups: &Groups) -> String {
    let rows = rows(groups);
    let bars = || {
        rows.iter().filter_map(|row| match row {
            Row::Bar { name, value, .. } => Some((*name, *value)),
            Row::Heading(_) => None,
        })
    };
    if bars().next().is_none() {
        return empty(form, title);
    }
    let width = form.width();
    let widest = bars().map(|(name, _)| text_width(name)).fold(0.0, f64::max);
    let left = widest.min(width * 0.36) + 12.0;
    let values = bars().map(|(_, value)| text_width(&number::short(value)));
    let right = width - values.fold(0.0, f64::max) - 10.0;
    let highest = bars()
        .map(|b| b.1)
        .filter(|v| v.is_finite())
        .fold(0.0, f64::max);
    let top = LINE + 8.0;
    let headings = rows.iter().filter(|row| matches!(row, Row::Heading(_)));
    let gaps = headings.count().saturating_sub(1) as f64 * GAP;
    let height = top + rows.len() as f64 * ROW + gaps + 6.0;
    let mut svg = Svg::new(width, height, title);
    svg.text(
        2.0,
        LINE - 3.0,
        "start",
        "name",
        &fitted(label, width - 8.0),
    );
    svg.line((left, top), (left, height - 4.0), "axis");
    let mut next = top;
    for row in &rows {
        if matches!(row, Row::Heading(_)) && next > top {
            svg.rect((left - 1.0, next), (2.0, GAP), "ground", "");
            next += GAP;
        }
        let y = next;
        next += ROW;
        let baseline = y + ROW / 2.0 + 4.0;
        match row {
            Row::Heading(text) => {
                // Mask the axis line where it would cross the heading.
                svg.rect((left - 1.0, y), (2.0, ROW), "ground", "");
                svg.text(2.0, baseline, "start", "head", &fitted(text, width - 8.0));
            }
            Row::Bar {
                name,
                value,
                colour,
            } => {
                let name = fitted(name, left - 10.0);
                svg.text(left - 8.0, baseline, "end", "tick", &name);
                let part = if highest > 0.0 && *value > 0.0 {
                    value / highest
                } else {
                    0.0
                };
                let length = part.min(1.0) * (right - left);
                let at = (left, y + (ROW - BAR) / 2.0);
                svg.rect(at, (length, BAR), &format!("bar c{colour}"), "");
                let text = number::short(*value);
                svg.text(left + length + 5.0, baseline, "start", "value", &text);
            }
        }
    }
    svg.finish()
}
