//! Builds the import graph within each crate by scanning its sources.
//!
//! Each file is a module. It imports another if it names one of its items, either in a `use` or in
//! a path that starts with `crate`, `self`, `super`, a child module or a module in scope. A
//! re-exported item counts as an item of the module that re-exports it.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::Path,
};

use super::modules;

/// A map from each module to the modules that it imports, excluding test-only imports.
#[derive(Clone, Debug, Default)]
pub(crate) struct Imports(BTreeMap<String, BTreeSet<String>>);

impl Imports {
    /// Reads the imports of all modules and crate roots under `crates`.
    pub(crate) fn of_files(crates: &Path) -> Self {
        let files = modules::modules(crates).into_iter();
        let roots = modules::roots(crates).into_iter();
        let files = files.chain(roots).collect::<BTreeMap<_, _>>();
        let sources = files.into_iter();
        let sources = sources.map(|(module, file)| (module, fs::read_to_string(file).unwrap()));
        Self::of_sources(sources.collect())
    }

    fn of_sources(sources: BTreeMap<String, String>) -> Self {
        let modules: BTreeSet<&str> = sources.keys().map(|it| &**it).collect();
        let imports = sources.iter().map(|(module, source)| {
            let names = Names {
                module,
                modules: &modules,
            };
            (module.clone(), names.imported_by(source))
        });
        Self(imports.collect())
    }

    /// Returns the subgraph of each import cycle.
    pub(crate) fn cycles(&self) -> Vec<Self> {
        let reached: BTreeMap<&str, _> =
            self.0.keys().map(|it| (&**it, self.reached(it))).collect();
        let mut cycles = BTreeMap::new();
        for (module, imported) in &self.0 {
            let others = reached[&**module].iter();
            let others = others.filter(|it| reached[&***it].contains(module));
            let cycle: BTreeSet<&str> = others.map(|it| &**it).collect();
            let imported = imported.iter().filter(|it| cycle.contains(&***it));
            let imported: BTreeSet<String> = imported.cloned().collect();
            if !imported.is_empty() {
                let Self(cycle) = cycles.entry(cycle).or_insert_with(Self::default);
                cycle.insert(module.clone(), imported);
            }
        }
        cycles.into_values().collect()
    }

    /// Returns the transitive imports of `module`.
    fn reached(&self, module: &str) -> BTreeSet<String> {
        let mut reached = BTreeSet::new();
        let mut next = vec![module];
        while let Some(imported) = next.pop().and_then(|module| self.0.get(module)) {
            let known = imported.iter().filter(|it| self.0.contains_key(*it));
            next.extend(
                known
                    .filter(|it| reached.insert(String::clone(it)))
                    .map(|it| &**it),
            );
        }
        reached
    }
}

/// A resolver for the paths in one module.
struct Names<'a> {
    module: &'a str,
    modules: &'a BTreeSet<&'a str>,
}

impl Names<'_> {
    fn imported_by(&self, source: &str) -> BTreeSet<String> {
        let code = code(source);
        let used: Vec<Vec<&str>> = uses(&code).flat_map(paths).collect();
        let mut in_scope = BTreeMap::new();
        let mut imported = BTreeSet::new();
        for path in &used {
            match self.resolve(path, &BTreeMap::new()) {
                // A module in scope counts as imported only once one of its items is named.
                Some((module, [])) => {
                    in_scope.insert(*path.last().unwrap(), module);
                }
                Some((module, _)) => drop(imported.insert(module)),
                None => {}
            }
        }
        let text = without_uses(&code);
        for path in inline_paths(&text) {
            if let Some((module, [_, ..])) = self.resolve(&path, &in_scope) {
                imported.insert(module);
            }
        }
        imported.remove(self.module);
        imported
    }

    /// Resolves `path` to a module and the remaining segments.
    fn resolve<'p>(
        &self,
        path: &'p [&'p str],
        in_scope: &BTreeMap<&str, String>,
    ) -> Option<(String, &'p [&'p str])> {
        let (mut module, mut rest) = match *path.first()? {
            "crate" => (self.module.split("::").next()?.to_owned(), &path[1..]),
            "self" => (self.module.to_owned(), &path[1..]),
            "super" => (self.module.rsplit_once("::")?.0.to_owned(), &path[1..]),
            first => match in_scope.get(first) {
                Some(module) => (module.clone(), &path[1..]),
                None => (self.child(self.module, first)?, &path[1..]),
            },
        };
        while let Some(first) = rest.first() {
            module = match (*first, self.child(&module, first)) {
                ("super", _) => module.rsplit_once("::")?.0.to_owned(),
                ("self", _) => module,
                (_, Some(child)) => child,
                (_, None) => break,
            };
            rest = &rest[1..];
        }
        Some((module, rest))
    }

    fn child(&self, module: &str, name: &str) -> Option<String> {
        let child = format!("{module}::{name}");
        self.modules.contains(&*child).then_some(child)
    }
}

/// Returns `source` without comments and test-only code.
fn code(source: &str) -> String {
    let mut kept = Vec::new();
    let mut is_for_tests = false;
    for line in source.lines() {
        if is_for_tests && line.contains("mod ") && line.contains('{') {
            break;
        }
        let is_import = is_for_tests && line.starts_with("use ");
        if !(is_import || line.trim_start().starts_with("//")) {
            kept.push(line);
        }
        is_for_tests = line.trim_start().starts_with("#[cfg(") && line.contains("test");
    }
    kept.join("\n")
}

/// Returns the text between each `use` and its semicolon.
fn uses(code: &str) -> impl Iterator<Item = &str> {
    let begins = code.match_indices("use ").filter(|(at, _)| {
        let line = code[..*at].rsplit('\n').next().unwrap().trim_start();
        line.is_empty() || line.starts_with("pub")
    });
    begins.map(|(at, word)| code[at + word.len()..].split(';').next().unwrap())
}

fn without_uses(code: &str) -> String {
    let mut text = code.to_owned();
    for used in uses(code) {
        text = text.replacen(used, "", 1);
    }
    text
}

/// Expands a `use` tree into full paths.
fn paths(tree: &str) -> Vec<Vec<&str>> {
    let mut paths = Vec::new();
    expand(tree, &[], &mut paths);
    paths
}

fn expand<'a>(tree: &'a str, prefix: &[&'a str], paths: &mut Vec<Vec<&'a str>>) {
    let tree = tree.trim();
    if let Some(list) = tree.strip_prefix('{') {
        let (mut depth, mut begin) = (0, 0);
        for (at, letter) in list.char_indices() {
            match letter {
                '{' => depth += 1,
                ',' if depth == 0 => {
                    expand(&list[begin..at], prefix, paths);
                    begin = at + 1;
                }
                '}' if depth == 0 => return expand(&list[begin..at], prefix, paths),
                '}' => depth -= 1,
                _ => {}
            }
        }
        return;
    }
    let (head, rest) = tree
        .split_once("::")
        .map_or((tree, None), |(head, rest)| (head, Some(rest)));
    let head = head.split(' ').next().unwrap();
    if head.is_empty() {
        return;
    }
    let mut prefix = prefix.to_vec();
    if head != "self" || prefix.is_empty() {
        prefix.push(head);
    }
    match rest {
        Some(rest) => expand(rest, &prefix, paths),
        None => paths.push(prefix),
    }
}

/// Returns the paths in `code`, from which `use` declarations have been removed.
fn inline_paths(code: &str) -> Vec<Vec<&str>> {
    let is_of_path = |it: char| it.is_alphanumeric() || it == '_' || it == ':';
    let words = code.split(|it| !is_of_path(it));
    let paths = words.filter(|word| word.contains("::"));
    let names = paths.map(|path| path.trim_matches(':').split("::").collect());
    names.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn imports(files: &[(&str, &str)]) -> Imports {
        let owned = |(module, source): &(&str, &str)| (format!("it{module}"), source.to_string());
        Imports::of_sources(files.iter().map(owned).collect())
    }

    /// Returns the modules of each cycle.
    fn cycles(imports: &Imports) -> Vec<Vec<String>> {
        let modules = |Imports(cycle): Imports| cycle.into_keys().collect();
        imports.cycles().into_iter().map(modules).collect()
    }

    #[test]
    fn finds_cycles_in_any_import_syntax() {
        let found = cycles(&imports(&[
            ("", "mod leaf;"),
            ("::leaf", "use std::fmt;"),
            (
                "::one",
                "use crate::{\n    leaf,\n    two::{Two, Three},\n};",
            ),
            ("::two", "fn f() { crate::three::g() }"),
            ("::three", "use super::four;\nfn f() { four::g() }"),
            ("::four", "pub(crate) use super::{one::{self, One}};"),
            ("::five", "use crate::six::Six;"),
            ("::six", "use crate::five::Five;"),
        ]));
        let expected = [
            vec!["it::five", "it::six"],
            vec!["it::four", "it::one", "it::three", "it::two"],
        ];
        assert_eq!(found, expected);
    }

    #[test]
    fn parent_and_child_cycle_needs_both_imports() {
        let parent = (
            "::parent",
            "mod child;\nuse self::child::Child;\nstruct Parent(Child);",
        );
        let found = cycles(&imports(&[
            parent,
            ("::parent::child", "use super::Parent;"),
        ]));
        assert_eq!(found, [["it::parent", "it::parent::child"]]);
        let apart = ("::parent::child", "use super::sibling::Thing;");
        let sibling = ("::parent::sibling", "struct Thing;");
        assert!(cycles(&imports(&[parent, apart, sibling])).is_empty());
        let unused = ("::parent", "mod child;\nstruct Parent;");
        let child = ("::parent::child", "use super::Parent;");
        assert!(cycles(&imports(&[unused, child])).is_empty());
    }

    #[test]
    fn ignores_tests_and_comments() {
        let two = "\
/// See crate::one.
struct Two;
#[cfg(test)]
use crate::one::One;
#[cfg(test)]
mod tests { use crate::one::One; }";
        let found = cycles(&imports(&[
            ("::one", "use crate::two::Two;"),
            ("::two", two),
        ]));
        assert!(found.is_empty(), "{found:?}");
    }
}
