//! `crates/client/api.txt` lists what applications see of the Rust client, so that a reviewer sees
//! each change of it.
//!
//! The compiler warns of a `pub` that cannot be reached from outside. So the public items are those
//! that say `pub`, and the impls of traits for them.

use std::{collections::BTreeSet, env, fs};

use crate::{crates, documents::root, modules::modules, without_tests};

/// What a line begins, and where it stands.
enum Place {
    Elsewhere,
    /// In an inherent impl, a struct or an enum of this name.
    Of(String),
    /// In an enum, whose variants have no `pub`.
    Variants(String),
}

/// The public items of a source, each as one line.
fn items(source: &str) -> BTreeSet<String> {
    let code = without_tests(source);
    let (mut items, mut place) = (BTreeSet::new(), Place::Elsewhere);
    let mut lines = code.lines();
    while let Some(line) = lines.next() {
        let (is_at_margin, text) = (!line.starts_with(' '), line.trim());
        let is_member = line.starts_with("    ") && !line.starts_with("     ");
        let is_code = text.starts_with(|it: char| it.is_alphabetic());
        let is_item = match &place {
            _ if is_at_margin => is_code && (text.starts_with("pub ") || text.starts_with("impl")),
            Place::Elsewhere => false,
            Place::Of(_) => is_member && text.starts_with("pub "),
            Place::Variants(_) => is_member && is_code,
        };
        if is_at_margin && text == "}" {
            place = Place::Elsewhere;
        }
        if !is_item {
            continue;
        }
        let mut item = text.to_owned();
        // That of a function may have commas in it.
        let is_finished = |item: &str| {
            let is_field = !item.contains("fn ") && item.ends_with(',');
            is_field || item.ends_with(['{', '}', ';'])
        };
        while !is_finished(&item) {
            let Some(next) = lines.next() else { break };
            item = format!("{item} {}", next.trim());
        }
        let item = plain(&item);
        let (of, item) = match &place {
            _ if is_at_margin => (String::new(), item),
            Place::Elsewhere => continue,
            Place::Of(name) | Place::Variants(name) => (format!("{name}: "), item),
        };
        let is_inherent = item.starts_with("impl") && !item.contains(" for ");
        if is_at_margin {
            place = opened(&item);
        }
        if !is_inherent && !item.starts_with("pub use") {
            items.insert(format!("{of}{}", item.trim_start_matches("pub ")));
        }
    }
    items
}

/// An item without what callers do not see of it.
fn plain(item: &str) -> String {
    let item = item.trim_end_matches([' ', '{', '}', ';', ',']);
    let item = item.replace("( ", "(").replace(", )", ")");
    match item.split_once('(') {
        Some((name, fields)) if name.contains("struct ") && !fields.starts_with("pub ") => {
            name.to_owned()
        }
        _ => item.replace("(mut self", "(self"),
    }
}

/// Where lines are that follow an item.
fn opened(item: &str) -> Place {
    let words: Vec<&str> = item.split([' ', '<', '(']).collect();
    match words[..] {
        ["pub", "enum", name, ..] => Place::Variants(name.into()),
        ["pub", "struct", name, ..] => Place::Of(name.into()),
        ["impl", name] => Place::Of(name.into()),
        _ => Place::Elsewhere,
    }
}

/// Whether an item is an impl for a type that is none of the public ones.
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
fn what_applications_see_of_the_client_is_what_its_list_says() {
    let modules = modules(&crates());
    let files = modules
        .iter()
        .filter(|(name, _)| name.starts_with("client::"));
    let sources = files.map(|(_, file)| fs::read_to_string(file).unwrap());
    let all: BTreeSet<String> = sources.flat_map(|source| items(&source)).collect();
    let listed = all.iter().filter(|item| !is_hidden(item, &all));
    let list: String = listed.map(|item| format!("{item}\n")).collect();
    let file = root().join("crates/client/api.txt");
    if env::var_os("INFINICACHE_WRITE_DOCS").is_some() {
        fs::write(&file, &list).unwrap();
    }
    let before = fs::read_to_string(&file).unwrap_or_default();
    assert!(
        before == list,
        "INFINICACHE_WRITE_DOCS=1 writes the list anew. It should be:\n{list}"
    );
}

#[test]
fn items_are_found_wherever_they_stand() {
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
