//! Checks the anchors of the manual's links.

use std::fs;
use std::path::Path;

#[test]
fn links_lead_to_headings() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let pages = [".", "docs/operate", "docs/reference", "docs/internals"]
        .iter()
        .flat_map(|folder| root.join(folder).read_dir().unwrap())
        .map(|entry| entry.unwrap().path())
        .filter(|path| path.extension().is_some_and(|it| it == "md"));
    let mut broken = Vec::new();
    for page in pages {
        let text = fs::read_to_string(&page).unwrap();
        for rest in text.split("](").skip(1) {
            let link = rest.split(')').next().unwrap();
            let (target, anchor) = match link.split_once('#') {
                Some(("", anchor)) => (page.clone(), anchor),
                Some((file, anchor)) if !file.contains("://") => {
                    (page.with_file_name(file), anchor)
                }
                _ => continue,
            };
            if !has_heading(&target, anchor) {
                broken.push(format!("{}: {link}", page.display()));
            }
        }
    }
    assert!(broken.is_empty(), "no such heading: {broken:#?}");
}

fn has_heading(page: &Path, anchor: &str) -> bool {
    let text = fs::read_to_string(page).unwrap_or_default();
    let mut headings = text.lines().filter(|line| line.starts_with('#'));
    headings.any(|heading| {
        let words = heading.replace(|c: char| !c.is_alphanumeric() && !" -_".contains(c), "");
        words.trim().to_lowercase().replace(' ', "-") == anchor
    })
}
