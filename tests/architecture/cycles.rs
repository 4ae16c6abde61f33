//! Finds import cycles between files, following re-exports. A module and its descendants may import
//! each other.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use super::Source;

type Path = Vec<String>;

/// All source files, by module path.
struct Files {
    modules: BTreeMap<Path, Names>,
}

/// The paths within this crate that a file refers to.
#[derive(Default)]
pub(crate) struct Names {
    /// Modules that are declared here.
    children: BTreeSet<String>,
    /// The `use` declarations, by local name.
    imported: HashMap<String, Path>,
    /// All absolute paths, with their line numbers.
    pub(crate) paths: Vec<(usize, Path)>,
}

/// Returns the modules on each import cycle.
pub(crate) fn cycles(sources: &[Source]) -> Vec<Vec<String>> {
    let files = Files::read(sources);
    let edges: BTreeMap<&Path, BTreeSet<&Path>> =
        files.modules.keys().map(|module| (module, files.imports(module))).collect();
    let mut found = Vec::new();
    let mut done = BTreeSet::new();
    for module in edges.keys() {
        if done.contains(module) {
            continue;
        }
        // The strongly connected component of `module`.
        let ahead = reachable(module, &edges);
        let cycle: Vec<&Path> = edges
            .keys()
            .copied()
            .filter(|other| ahead.contains(other) && reachable(other, &edges).contains(module))
            .collect();
        if !cycle.is_empty() {
            found.push(cycle.iter().map(|module| module.join("::")).collect());
        }
        done.extend(cycle);
    }
    found
}

/// All modules reachable from `start`. It includes `start` only if that is on a cycle.
fn reachable<'a>(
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

    /// The files that `module` imports, excluding its ancestors and descendants.
    fn imports(&self, module: &Path) -> BTreeSet<&Path> {
        let names = &self.modules[module];
        names
            .paths
            .iter()
            .filter_map(|(_, path)| self.defining_file(path))
            .filter(|defining_file| {
                !defining_file.starts_with(module) && !module.starts_with(defining_file)
            })
            .collect()
    }

    /// The file that `path` is defined in.
    fn defining_file(&self, path: &[String]) -> Option<&Path> {
        let mut path = path.to_vec();
        // Follow re-exports, up to a depth that no real chain reaches.
        for _ in 0..10 {
            let length = (1..=path.len()).rev().find(|n| self.modules.contains_key(&path[..*n]))?;
            let (defining_file, names) = self.modules.get_key_value(&path[..length])?;
            let next = path.get(length).and_then(|name| names.imported.get(name));
            match next {
                Some(next) => path = next.iter().chain(&path[length + 1..]).cloned().collect(),
                None => return Some(defining_file),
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
            // Preserve line numbers across omitted lines.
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
                    if let Some(path) = names.absolute(path, &module) {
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
                None => names.absolute(path, &module),
            };
            names.paths.extend(path.map(|path| (line, path)));
        }
        names
    }

    /// Makes `path` absolute. Returns `None` if it refers to another crate.
    fn absolute(&self, path: Path, module: &[String]) -> Option<Path> {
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

/// Whether a keyword that follows `before` starts a statement.
fn starts_statement(before: &str) -> bool {
    let line = before.rsplit('\n').next().unwrap_or("").trim();
    line.is_empty() || line.starts_with("pub")
}

/// Calls `leaf` with each path in a `use` tree and its local name.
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
    let mut absolute = before.to_vec();
    absolute.extend(parts(path));
    if absolute.len() > 1 {
        absolute.pop_if(|last| last == "self" || last == "*");
    }
    let name =
        alias.map_or_else(|| absolute.last().cloned().unwrap_or_default(), |a| a.trim().to_owned());
    leaf(absolute, name);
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
