//! Checks that `crates/client/api.txt` lists the Rust client's public API, so that every change to
//! it shows up in review.
//!
//! The compiler warns about unreachable `pub` items, so the public API consists of all `pub` items
//! and their trait implementations.

use std::{collections::BTreeSet, env, fs};

use crate::{crates, documents::root, modules::modules, without_tests};

/// The item that encloses a line.
enum Scope {
    Elsewhere,
    /// A struct or inherent impl of the named type.
    Of(String),
    /// An enum, whose variants are public without `pub`.
    Variants(String),
}

/// Returns the public items in `source`, one line each.
fn items(source: &str) -> BTreeSet<String> {
    let code = without_tests(source);
    let (mut items, mut scope) = (BTreeSet::new(), Scope::Elsewhere);
    let mut lines = code.lines();
    while let Some(line) = lines.next() {
        let (is_top_level, text) = (!line.starts_with(' '), line.trim());
        let is_member = line.starts_with("    ") && !line.starts_with("     ");
        let is_code = text.starts_with(|it: char| it.is_alphabetic());
        let is_item = match &scope {
            _ if is_top_level => is_code && (text.starts_with("pub ") || text.starts_with("impl")),
            Scope::Elsewhere => false,
            Scope::Of(_) => is_member && text.starts_with("pub "),
            Scope::Variants(_) => is_member && is_code,
        };
        if is_top_level && text == "}" {
            scope = Scope::Elsewhere;
        }
        if !is_item {
            continue;
        }
        let mut item = text.to_owned();
        // A comma ends a field, but not a function signature.
        let is_finished = |item: &str| {
            let is_field = !item.contains("fn ") && item.ends_with(',');
            is_field || item.ends_with(['{', '}', ';'])
        };
        while !is_finished(&item) {
            let Some(next) = lines.next() else { break };
            item = format!("{item} {}", next.trim());
        }
        let item = normalize(&item);
        let (of, item) = match &scope {
            _ if is_top_level => (String::new(), item),
            Scope::Elsewhere => continue,
            Scope::Of(name) | Scope::Variants(name) => (format!("{name}: "), item),
        };
        let is_inherent = item.starts_with("impl") && !item.contains(" for ");
        if is_top_level {
            scope = scope_of(&item);
        }
        if !is_inherent && !item.starts_with("pub use") {
            items.insert(format!("{of}{}", item.trim_start_matches("pub ")));
        }
    }
    items
}

/// Normalizes an item, and removes private fields and `mut self`.
fn normalize(item: &str) -> String {
    let item = item.trim_end_matches([' ', '{', '}', ';', ',']);
    let item = item.replace("( ", "(").replace(", )", ")");
    match item.split_once('(') {
        Some((name, fields)) if name.contains("struct ") && !fields.starts_with("pub ") => {
            name.to_owned()
        }
        _ => item.replace("(mut self", "(self"),
    }
}

/// Returns the scope of the lines that follow `item`.
fn scope_of(item: &str) -> Scope {
    let words: Vec<&str> = item.split([' ', '<', '(']).collect();
    match words[..] {
        ["pub", "enum", name, ..] => Scope::Variants(name.into()),
        ["pub", "struct", name, ..] => Scope::Of(name.into()),
        ["impl", name] => Scope::Of(name.into()),
        _ => Scope::Elsewhere,
    }
}

/// Returns whether `item` implements a trait for a private type.
fn is_hidden(item: &str, items: &BTreeSet<String>) -> bool {
    let Some((_, of_type)) = item
        .strip_prefix("impl")
        .and_then(|it| it.split_once(" for "))
    else {
        return false;
    };
    let name = of_type.split(['<', ' ']).next().unwrap();
    let is_it = |kind: &str| {
        let declared = format!("{kind} {name}");
        items
            .iter()
            .any(|item| item.split(['(', '<']).next() == Some(&declared))
    };
    !name.contains("::") && !is_it("struct") && !is_it("enum")
}

#[test]
fn client_api_list_is_up_to_date() {
    let modules = modules(&crates());
    let files = modules
        .iter()
        .filter(|(name, _)| name.starts_with("client::"));
    let sources = files.map(|(_, file)| fs::read_to_string(file).unwrap());
    let mut all: BTreeSet<String> = sources.flat_map(|source| items(&source)).collect();
    // The client re-exports one type and one function of other crates.
    let names = items(&fs::read_to_string(&modules["hub::name"]).unwrap());
    let is_about_it =
        |item: &String| item.starts_with("Repository:") || item.ends_with(" Repository");
    all.extend(names.into_iter().filter(is_about_it));
    let loans = items(&fs::read_to_string(&modules["zero-copy::loan"]).unwrap());
    all.extend(
        loans
            .into_iter()
            .filter(|item| item.contains("fn receive_in_place")),
    );
    let listed = all.iter().filter(|item| !is_hidden(item, &all));
    let list: String = listed.map(|item| format!("{item}\n")).collect();
    let file = root().join("crates/client/api.txt");
    if env::var_os("INFINICACHE_WRITE_DOCS").is_some() {
        fs::write(&file, &list).unwrap();
    }
    let before = fs::read_to_string(&file).unwrap_or_default();
    assert!(
        before == list,
        "api.txt is out of date; regenerate it with INFINICACHE_WRITE_DOCS=1. Expected:\n{list}"
    );
}

#[test]
fn finds_items_in_every_scope() {
    let source = "\
pub struct A<T> {
    pub size: T,
    hidden: u8,
}

pub enum B {
    /// Some.
    C(u8),
}

impl A {
    pub fn long(
        &self,
        key: u8,
    ) -> u8 {
        pub_not(self)
    }

    pub(crate) fn hidden() {}
}

impl fmt::Debug for A {
    fn fmt() {}
}
";
    let expected = [
        "A: fn long(&self, key: u8) -> u8",
        "A: size: T",
        "B: C(u8)",
        "enum B",
        "impl fmt::Debug for A",
        "struct A<T>",
    ];
    assert!(items(source).iter().eq(expected), "{:#?}", items(source));
}
