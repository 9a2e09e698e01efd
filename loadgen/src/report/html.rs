//! Renders a report as one self-contained HTML file. It uses no scripts or external fonts or
//! images, and its Content Security Policy forbids loading any.

use std::io;

use askama::Template;

use super::{Part, Report, Run, Tone, number};

/// A table's cell may break into lines if it has more characters, so that no column is pushed out
/// of view.
const CELL_CHARS: usize = 28;

/// The class attribute of a table's cell.
fn cell_class(text: &str, is_right: &bool) -> &'static str {
    match (is_right, text.chars().count() > CELL_CHARS) {
        (true, true) => " class=\"right long\"",
        (true, false) => " class=\"right\"",
        (false, true) => " class=\"long\"",
        (false, false) => "",
    }
}

/// Context for `templates/report.html`, which escapes all text.
#[derive(Template)]
#[template(path = "report.html")]
struct Page<'a> {
    report: &'a Report,
    run: &'a Run,
    began: String,
    when: String,
    took: String,
    verdicts: Vec<(Tone, &'a str)>,
    warnings: Vec<&'a str>,
    parts: [Vec<&'a Part>; 2],
}

impl Report {
    /// Renders the HTML that [`Report::publish`] writes.
    ///
    /// # Errors
    /// Template rendering fails, which no report content can cause.
    pub fn html(&self, run: &Run) -> io::Result<String> {
        // Warnings before the first heading apply to the whole run and appear next to the verdict.
        let (early, rest) = super::lead_and_rest(&self.parts);
        let others = early.iter().filter(|part| part.warning().is_none());
        let mut verdicts = Vec::from_iter(early.iter().filter_map(|part| match part {
            Part::Verdict(tone, text) => Some((*tone, text.as_str())),
            _ => None,
        }));
        if verdicts.is_empty() {
            verdicts.extend(self.verdict.iter().map(|(tone, text)| (*tone, &**text)));
        }
        let began = run.began_text();
        let page = Page {
            report: self,
            run,
            when: began.replace('T', " ").replace('Z', " UTC"),
            began,
            took: number::plain(run.seconds),
            verdicts,
            warnings: early.iter().filter_map(Part::warning).collect(),
            parts: [others.collect(), rest.iter().collect()],
        };
        page.render().map_err(io::Error::other)
    }
}
