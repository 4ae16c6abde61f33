//! Which file imports from which, through re-exports, and where that goes round in a circle. A module
//! and what lies in its own folder may know each other.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use super::Source;

type Path = Vec<String>;

/// Files by module, and what each of them names.
struct Files {
    modules: BTreeMap<Path, Names>,
}

/// What a file names of this crate.
#[derive(Default)]
pub(crate) struct Names {
    /// Modules that are declared here.
    children: BTreeSet<String>,
    /// What stands in `use`, by the name that it has in this file.
    imported: HashMap<String, Path>,
    /// All paths, from the crate on, with their lines.
    pub(crate) paths: Vec<(usize, Path)>,
}

/// Every circle, as the modules on it.
pub(crate) fn circles(sources: &[Source]) -> Vec<Vec<String>> {
    let files = Files::read(sources);
    let edges: BTreeMap<&Path, BTreeSet<&Path>> =
        files.modules.keys().map(|module| (module, files.imports(module))).collect();
    let mut found = Vec::new();
    let mut done = BTreeSet::new();
    for module in edges.keys() {
        if done.contains(module) {
            continue;
        }
        // Those that it reaches and that reach it.
        let ahead = reached(module, &edges);
        let circle: Vec<&Path> = edges
            .keys()
            .copied()
            .filter(|other| ahead.contains(other) && reached(other, &edges).contains(module))
            .collect();
        if !circle.is_empty() {
            found.push(circle.iter().map(|module| module.join("::")).collect());
        }
        done.extend(circle);
    }
    found
}

/// All that lies ahead of `start`; itself only when it is on a circle.
fn reached<'a>(
    start: &'a Path,
    edges: &BTreeMap<&'a Path, BTreeSet<&'a Path>>,
) -> BTreeSet<&'a Path> {
    let mut seen = BTreeSet::new();
    let mut open = vec![start];
    while let Some(module) = open.pop() {
        open.extend(edges[module].iter().copied().filter(|next| seen.insert(*next)));
    }
    seen
}

impl Files {
    fn read(sources: &[Source]) -> Files {
        let modules = sources.iter().filter(|source| source.path.matches('/').count() > 1);
        Files { modules: modules.map(|source| (source.module(), Names::read(source))).collect() }
    }

    /// The files that `module` needs, other than its parents and its own folder.
    fn imports(&self, module: &Path) -> BTreeSet<&Path> {
        let names = &self.modules[module];
        names
            .paths
            .iter()
            .filter_map(|(_, path)| self.home(path))
            .filter(|home| !home.starts_with(module) && !module.starts_with(home))
            .collect()
    }

    /// The file that `path` is defined in.
    fn home(&self, path: &[String]) -> Option<&Path> {
        let mut path = path.to_vec();
        // Re-exports are followed; none is this deep.
        for _ in 0..10 {
            let length = (1..=path.len()).rev().find(|n| self.modules.contains_key(&path[..*n]))?;
            let (home, names) = self.modules.get_key_value(&path[..length])?;
            let next = path.get(length).and_then(|name| names.imported.get(name));
            match next {
                Some(next) => path = next.iter().chain(&path[length + 1..]).cloned().collect(),
                None => return Some(home),
            }
        }
        None
    }
}

impl Names {
    pub(crate) fn read(source: &Source) -> Names {
        let (mut names, module) = (Names::default(), source.module());
        let mut code = String::new();
        let mut line = 1;
        for (number, text) in source.code() {
            // What is left out leaves its lines.
            code.extend(std::iter::repeat_n('\n', number - line));
            code.push_str(text);
            line = number;
            let declared = text.split_once("mod ").filter(|(before, _)| starts_statement(before));
            names
                .children
                .extend(declared.and_then(|(_, child)| child.strip_suffix(';')).map(str::to_owned));
        }
        let (mut mentioned, mut line) = (Vec::new(), 1);
        for statement in code.split_inclusive(';') {
            let import = statement.rfind("use ").filter(|at| starts_statement(&statement[..*at]));
            let (before, tree) = statement.split_at(import.unwrap_or(statement.len()));
            for (at, text) in before.split('\n').enumerate() {
                mentioned.extend(paths(text).map(|path| (line + at, path)));
            }
            line += before.matches('\n').count();
            if let Some(tree) = tree.strip_prefix("use ") {
                leaves(tree.trim_end_matches(';'), &[], &mut |path, name| {
                    if let Some(path) = names.whole(path, &module) {
                        names.paths.push((line, path.clone()));
                        names.imported.insert(name, path);
                    }
                });
            }
            line += tree.matches('\n').count();
        }
        for (line, path) in mentioned {
            let path = match names.imported.get(&path[0]) {
                Some(imported) => Some(imported.iter().chain(&path[1..]).cloned().collect()),
                None => names.whole(path, &module),
            };
            names.paths.extend(path.map(|path| (line, path)));
        }
        names
    }

    /// From the crate on; `None`: of another crate.
    fn whole(&self, path: Path, module: &[String]) -> Option<Path> {
        let ups = path.iter().take_while(|part| *part == "super").count();
        let (start, rest) = match path[0].as_str() {
            "crate" => (&[][..], &path[1..]),
            "self" => (module, &path[1..]),
            "super" => (module.get(..module.len().checked_sub(ups)?)?, &path[ups..]),
            first if self.children.contains(first) => (module, &path[..]),
            _ => return None,
        };
        Some(start.iter().chain(rest).cloned().collect())
    }
}

/// Whether a `use` after `before` begins a statement, and is no word of another.
fn starts_statement(before: &str) -> bool {
    let line = before.rsplit('\n').next().unwrap_or("").trim();
    line.is_empty() || line.starts_with("pub")
}

/// Calls `leaf` with each path of a `use` tree and the name that it brings.
fn leaves(tree: &str, before: &[String], leaf: &mut impl FnMut(Path, String)) {
    let tree = tree.trim();
    if let Some((head, inner)) = tree.split_once('{') {
        let mut path = before.to_vec();
        path.extend(parts(head));
        let inner = &inner[..inner.rfind('}').unwrap_or(inner.len())];
        let (mut depth, mut start) = (0, 0);
        for (at, byte) in inner.bytes().chain([b',']).enumerate() {
            match byte {
                b'{' => depth += 1,
                b'}' => depth -= 1,
                b',' if depth == 0 => {
                    if !inner[start..at].trim().is_empty() {
                        leaves(&inner[start..at], &path, leaf);
                    }
                    start = at + 1;
                }
                _ => {}
            }
        }
        return;
    }
    let (path, alias) =
        tree.split_once(" as ").map_or((tree, None), |(path, name)| (path, Some(name)));
    let mut whole = before.to_vec();
    whole.extend(parts(path));
    if whole.len() > 1 {
        whole.pop_if(|last| last == "self" || last == "*");
    }
    let name =
        alias.map_or_else(|| whole.last().cloned().unwrap_or_default(), |a| a.trim().to_owned());
    leaf(whole, name);
}

fn parts(path: &str) -> impl Iterator<Item = String> {
    path.split("::").map(str::trim).filter(|part| !part.is_empty()).map(str::to_owned)
}

/// Everything of the form `a::b::c`.
fn paths(code: &str) -> impl Iterator<Item = Path> {
    code.split(|c: char| !c.is_alphanumeric() && c != '_' && c != ':')
        .filter(|word| word.contains("::"))
        .map(|word| parts(word.trim_start_matches(':')).collect())
        .filter(|path: &Path| !path.is_empty())
}
