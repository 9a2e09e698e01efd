//! Renders a report as terminal text. The verdict comes last so that it stays on screen.

use console::{Alignment, Style, measure_text_width, pad_str};

use super::{Part, Plot, Report, Run, Table, Tone, number};

/// Wrap width for paragraphs.
const COLUMNS: usize = 96;

impl Report {
    /// Renders the summary that [`Report::publish`] prints, with ANSI colours if `coloured`.
    pub fn text(&self, run: &Run, coloured: bool) -> String {
        let mut page = Page {
            out: String::new(),
            coloured,
        };
        let bold = Style::new().bold();
        page.line(&page.styled(&bold, &clean(&self.title)));
        let dim = Style::new().dim();
        let took = format!(
            "{}, took {} s",
            run.began_text(),
            number::plain(run.seconds)
        );
        page.line(&page.styled(&dim, &took));
        let (lead, rest) = super::lead_and_rest(&self.parts);
        page.parts(lead);
        page.facts(&self.facts);
        page.parts(rest);
        if let Some((tone, text)) = &self.verdict {
            page.verdict(*tone, text);
        }
        page.out
    }
}

/// Latency against rate as a bar for each rate, which grows by three marks as latency doubles.
fn bars(title: &str, name: &str, points: &[(f64, f64)]) -> Table {
    let lowest = points.iter().map(|point| point.1).fold(f64::MAX, f64::min);
    let row = |&(rate, nanos): &(f64, f64)| {
        let marks = 1 + (3.0 * (nanos / lowest).log2()).min(60.0) as usize;
        [
            number::rate(rate),
            number::latency_of(nanos),
            "#".repeat(marks),
        ]
    };
    Table::new(title, ["rate", name, "log scale"], points.iter().map(row))
}

struct Page {
    out: String,
    coloured: bool,
}

impl Page {
    fn parts(&mut self, parts: &[Part]) {
        let is_shown = |part: &&Part| {
            matches!(part, Part::Plot(Plot::Rates { .. })) || !matches!(part, Part::Plot(_))
        };
        let mut parts = parts.iter().filter(is_shown).peekable();
        while let Some(part) = parts.next() {
            match part {
                Part::Verdict(tone, text) => self.verdict(*tone, text),
                // Only plots stand below it.
                Part::Heading(_) if matches!(parts.peek(), None | Some(Part::Heading(_))) => {}
                Part::Heading(text) => {
                    self.gap();
                    self.line(&self.styled(&Style::new().bold(), &clean(text)));
                }
                Part::Text(text) => {
                    self.gap();
                    self.paragraph("", text);
                }
                Part::Warning(text) => {
                    self.gap();
                    let word = self.styled(&Style::new().yellow().bold(), "warning:");
                    self.paragraph(&word, text);
                }
                Part::Table(table) => self.table(table),
                Part::Plot(Plot::Rates { title, series }) => {
                    if let Some((name, points)) = series.first() {
                        self.table(&bars(title, name, points));
                    }
                }
                Part::Plot(_) => {}
            }
        }
    }

    fn verdict(&mut self, tone: Tone, text: &str) {
        self.gap();
        let style = match tone {
            Tone::Plain => Style::new(),
            Tone::Good => Style::new().green(),
            Tone::Fair | Tone::Open => Style::new().yellow(),
            Tone::Bad => Style::new().red(),
        };
        let word = self.styled(&style.bold(), "verdict:");
        self.paragraph(&word, text);
    }

    fn styled(&self, style: &Style, text: &str) -> String {
        let style = style.clone().force_styling(self.coloured);
        style.apply_to(text).to_string()
    }

    fn line(&mut self, text: &str) {
        self.out.push_str(text.trim_end());
        self.out.push('\n');
    }

    fn gap(&mut self) {
        self.out.push('\n');
    }

    /// Writes `text` prefixed with `word`, wrapped at [`COLUMNS`].
    fn paragraph(&mut self, word: &str, text: &str) {
        let mut line = word.to_owned();
        for part in text.lines() {
            for word in clean(part).split_whitespace() {
                let width = measure_text_width(&line);
                if width > 0 && width + 1 + measure_text_width(word) > COLUMNS {
                    self.line(&std::mem::take(&mut line));
                }
                if !line.is_empty() {
                    line.push(' ');
                }
                line.push_str(word);
            }
            self.line(&std::mem::take(&mut line));
        }
    }

    fn facts(&mut self, facts: &[(String, String)]) {
        let Some(width) = facts.iter().map(|it| measure_text_width(&it.0)).max() else {
            return;
        };
        self.gap();
        let dim = Style::new().dim();
        for (name, value) in facts {
            let name = clean(name);
            let name = pad_str(&name, width, Alignment::Left, None);
            let name = self.styled(&dim, &name);
            self.line(&format!("{name}  {}", clean(value)));
        }
    }

    fn table(&mut self, table: &Table) {
        self.gap();
        if !table.title.is_empty() {
            let title = self.styled(&Style::new().underlined(), &clean(&table.title));
            self.line(&title);
        }
        let lines = table.lines();
        let width = |i: usize| {
            let widths = lines
                .iter()
                .map(|line| measure_text_width(&clean(line[i].0)));
            widths.max().unwrap_or(0)
        };
        let widths: Vec<usize> = (0..lines[0].len()).map(width).collect();
        for (n, line) in lines.iter().enumerate() {
            let padded = |((text, right), width): (&(&str, bool), &usize)| {
                let side = match right {
                    true => Alignment::Right,
                    false => Alignment::Left,
                };
                pad_str(&clean(text), *width, side, None).into_owned()
            };
            let cells: Vec<String> = line.iter().zip(&widths).map(padded).collect();
            let text = cells.join("  ");
            self.line(&match n {
                0 => self.styled(&Style::new().dim(), text.trim_end()),
                _ => text,
            });
        }
    }
}

/// Replaces control characters so that e.g. a directory name cannot inject escape sequences, or
/// reverse the figures after it.
pub fn clean(text: &str) -> String {
    let is_bidi = |c| matches!(c, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
    text.replace(|c: char| c.is_control() || is_bidi(c), "\u{fffd}")
}
