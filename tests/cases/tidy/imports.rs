//! Builds the file import graph from `use` lines and detects cycles.

use crate::scan::{self, Line};
use std::collections::{BTreeMap, BTreeSet};

/// Maximum length of a re-export chain; guards against `pub use` cycles.
const REEXPORTS_MAX: usize = 8;

/// A module path, such as `engine::wal::writer`.
type Path = Vec<String>;

/// What each file or folder imports.
type Graph<'a> = BTreeMap<&'a str, BTreeSet<&'a str>>;

/// Returns the files that lie on import cycles. A module and its submodules may use each other.
pub fn circles(files: &[(String, String)]) -> Graph<'_> {
    cycles(imports(files))
}

/// As [`circles`], for the modules directly below `root`, each with all that is in its folder.
pub fn folder_circles<'a>(imports: &Graph<'a>, root: &str) -> Graph<'a> {
    let folder = |file: &'a str| file.strip_prefix(root)?.split(['/', '.']).next();
    let mut folders = Graph::new();
    for (file, uses) in imports.clone() {
        if let Some(own) = folder(file) {
            let others = uses.into_iter().filter_map(folder).filter(|it| *it != own);
            folders.entry(own).or_default().extend(others);
        }
    }
    assert!(folders.len() > 1, "{root} was not found");
    cycles(folders)
}

pub fn imports(files: &[(String, String)]) -> Graph<'_> {
    let modules: BTreeMap<Path, (&str, Vec<Path>)> = files
        .iter()
        .filter_map(|(name, source)| {
            let module = module_of(name)?;
            Some((module, (name.as_str(), uses(&scan::lines(source)))))
        })
        .collect();
    let mut imports = Graph::new();
    for (module, (name, uses)) in &modules {
        let found = uses.iter().filter_map(|path| {
            let path = absolute(&modules, module, path)?;
            let (target, _) = defined_in(&modules, path, REEXPORTS_MAX)?;
            let is_one_place = target.starts_with(module) || module.starts_with(&target);
            (!is_one_place).then(|| modules[&target].0)
        });
        imports.insert(name, found.collect());
    }
    imports
}

/// What remains after repeatedly removing nodes without incoming or without outgoing edges.
fn cycles(mut imports: Graph<'_>) -> Graph<'_> {
    loop {
        let targets: BTreeSet<&str> = imports.values().flatten().copied().collect();
        let before = imports.len();
        imports.retain(|name, uses| !uses.is_empty() && targets.contains(name));
        if imports.len() == before {
            return imports;
        }
        let left: BTreeSet<&str> = imports.keys().copied().collect();
        for uses in imports.values_mut() {
            uses.retain(|name| left.contains(name));
        }
    }
}

/// The module path of a source file; `None` outside a crate's `src`.
fn module_of(file: &str) -> Option<Path> {
    let (name, inner) = file.strip_suffix(".rs")?.split_once("/src/")?;
    let inner = inner.strip_suffix("/mod").unwrap_or(inner);
    let mut path = vec![name.to_owned()];
    path.extend(
        inner
            .split('/')
            .filter(|part| *part != "lib")
            .map(str::to_owned),
    );
    Some(path)
}

/// Flattens all `use` lines into one path per name, with `*` for a glob.
fn uses(lines: &[Line]) -> Vec<Path> {
    let code: Vec<&str> = lines.iter().map(|line| line.code.as_str()).collect();
    let code = code.join("\n");
    let mut found = Vec::new();
    for (at, _) in scan::words(&code).filter(|(_, word)| *word == "use") {
        let tree = code[at + "use".len()..].split(';').next();
        add_tree(&[], tree.unwrap_or_default(), &mut found);
    }
    found
}

/// Adds what a tree such as `a::{b, c::d}` names below `root`.
fn add_tree(root: &[String], tree: &str, found: &mut Vec<Path>) {
    let tree = tree.trim();
    let Some((head, group)) = tree.split_once('{') else {
        let name = tree.split(" as ").next().unwrap_or_default();
        let parts = name.split("::").map(|part| part.trim().to_owned());
        return found.push(root.iter().cloned().chain(parts).collect());
    };
    let parts = head.split("::").map(|part| part.trim().to_owned());
    let root: Path = root
        .iter()
        .cloned()
        .chain(parts)
        .filter(|part| !part.is_empty())
        .collect();
    let (mut depth, mut begun) = (0_usize, 0);
    for (at, c) in group.char_indices() {
        match c {
            '{' => depth += 1,
            '}' if depth > 0 => depth -= 1,
            ',' | '}' if depth == 0 => {
                if !group[begun..at].trim().is_empty() {
                    add_tree(&root, &group[begun..at], found);
                }
                begun = at + 1;
            }
            _ => {}
        }
    }
}

type Modules<'a> = BTreeMap<Path, (&'a str, Vec<Path>)>;

/// Resolves `path` from the crate root; `None` if it refers to another crate.
fn absolute(modules: &Modules<'_>, module: &Path, path: &Path) -> Option<Path> {
    let mut base = module.clone();
    let mut rest = &path[..];
    match path.first()?.as_str() {
        "crate" => {
            base.truncate(1);
            rest = &rest[1..];
        }
        "self" => rest = &rest[1..],
        "super" => {
            while let Some(("super", more)) = rest.split_first().map(|(a, b)| (a.as_str(), b)) {
                base.pop();
                rest = more;
            }
        }
        first => {
            base.push(first.to_owned());
            if !modules.contains_key(&base) {
                return None;
            }
            rest = &rest[1..];
        }
    }
    base.extend(rest.iter().cloned());
    Some(base)
}

/// Follows `pub use` to the module that defines `path`. Returns it with the rest of the path.
fn defined_in(modules: &Modules<'_>, path: Path, steps: usize) -> Option<(Path, Path)> {
    let len = (1..=path.len())
        .rev()
        .find(|len| modules.contains_key(&path[..*len]))?;
    let (module, rest) = path.split_at(len);
    let (module, rest) = (module.to_vec(), rest.to_vec());
    let next = rest.first().filter(|_| steps > 0).and_then(|name| {
        let leads_on = |path: &&Path| path.len() > 1 && path.last() == Some(name);
        let path = modules[&module].1.iter().find(leads_on)?;
        absolute(modules, &module, path)
    });
    match next {
        Some(next) => defined_in(modules, next, steps - 1),
        None => Some((module, rest)),
    }
}
