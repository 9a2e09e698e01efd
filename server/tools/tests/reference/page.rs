//! Fills the generated tables into a page. Each is the first table under its heading; all else on
//! the page is written by hand.

use std::collections::BTreeMap;
use std::fs;

/// Markdown tables by their headings.
#[derive(Default)]
pub struct Tables(BTreeMap<String, Vec<String>>);

impl Tables {
    /// Adds a row, given as each column's title and text.
    pub fn add(&mut self, heading: &str, cells: &[(&str, &str)]) {
        let (titles, texts): (Vec<&str>, Vec<&str>) = cells.iter().copied().unzip();
        let head = || vec![row(&titles), "|---".repeat(titles.len()) + "|"];
        let table = self.0.entry(heading.to_owned()).or_insert_with(head);
        table.push(row(&texts));
    }

    /// Fails unless the page has these tables. With `STOA_RECORD=1`, writes them instead.
    pub fn check(&self, page: &str) {
        let path = format!("{}/../../{page}", env!("CARGO_MANIFEST_DIR"));
        let found = fs::read_to_string(&path).unwrap();
        let wanted = self.fill(&found);
        if std::env::var("STOA_RECORD").is_ok_and(|it| it == "1") {
            fs::write(path, wanted).unwrap();
            return;
        }
        let mut lines = found.lines().zip(wanted.lines());
        let (old, new) = lines.find(|(old, new)| old != new).unwrap_or_default();
        assert!(
            found == wanted,
            "{page} differs from the program's help texts:\n-{old}\n+{new}\n\
             To rewrite its tables: STOA_RECORD=1 cargo test --workspace --test reference"
        );
    }

    fn fill(&self, page: &str) -> String {
        let mut lines: Vec<&str> = page.lines().collect();
        for (heading, table) in &self.0 {
            let Some(start) = first_table(&lines, heading) else {
                panic!("the page needs a heading {heading:?} with a table under it");
            };
            let rows = lines[start..].iter().take_while(|it| it.starts_with('|'));
            let end = start + rows.count();
            lines.splice(start..end, table.iter().map(String::as_str));
        }
        lines.join("\n") + "\n"
    }
}

fn first_table(lines: &[&str], heading: &str) -> Option<usize> {
    let title = format!("# {heading}");
    let start = lines.iter().position(|it| it.ends_with(&title))? + 1;
    let mut section = lines[start..].iter().take_while(|it| !it.starts_with('#'));
    Some(start + section.position(|it| it.starts_with('|'))?)
}

fn row(cells: &[&str]) -> String {
    format!("| {} |", cells.join(" | "))
}

/// Puts the flags, paths and names of a help text in backticks.
pub fn markdown(help: &str) -> String {
    let mark = |word: &str| {
        let bare = word.trim_matches(['(', ')', ',', '.', ';', ':']);
        match bare.starts_with("--") || bare.starts_with('/') || bare.contains(['_', '=', '*']) {
            true => word.replacen(bare, &format!("`{bare}`"), 1),
            false => word.to_owned(),
        }
    };
    help.split(' ').map(mark).collect::<Vec<_>>().join(" ")
}
