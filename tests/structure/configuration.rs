//! `docs/reference/configuration.md` has each flag and variable of the programs: its tables are made of their
//! definitions. And what documents say of flags and commands is what the programs understand.

use std::{collections::BTreeSet, env, fmt::Write, fs};

use clap::{Arg, Args, Command, CommandFactory, Parser, error::ErrorKind};
use infinicache::command::Cli;
use infinicache_operator::OperatorSettings;

use crate::documents::{code, documents, root};

/// What stands between these lines is made of the definitions.
const MARKS: [&str; 2] = ["<!-- the tables begin -->\n", "<!-- the tables end -->\n"];

/// The subcommands that are programs of their own in a cluster.
const PROGRAMS: [(&str, &str); 2] = [("proxy", "infinicache-proxy"), ("node", "infinicache-node")];

/// The heading of the flags that all commands have which talk to a cache.
const CONNECTION: &str = "Connection";

fn tables() -> String {
    let cli = Cli::command();
    let of = |name: &str| cli.find_subcommand(name).unwrap();
    let mut text = String::new();
    for (name, program) in PROGRAMS {
        add(&mut text, &format!("`{program}`"), of(name), |_| true);
    }
    let operator = OperatorSettings::augment_args(Command::new("operator"));
    add(&mut text, "`infinicache-operator`", &operator, |_| true);
    add(&mut text, "`infinicache up`", of("up"), |_| true);
    let is_shared = |arg: &Arg| arg.get_help_heading() == Some(CONNECTION);
    add(
        &mut text,
        "Commands that talk to a cache",
        of("get"),
        is_shared,
    );
    let others = cli.get_subcommands().filter(|it| {
        let name = it.get_name();
        name != "up" && PROGRAMS.iter().all(|(program, _)| *program != name)
    });
    for command in others {
        let name = command.get_name();
        add(
            &mut text,
            &format!("`infinicache {name}`"),
            command,
            |arg| !is_shared(arg),
        );
        for task in command.get_subcommands() {
            let title = format!("`infinicache {name} {}`", task.get_name());
            add(&mut text, &title, task, |_| true);
        }
    }
    text + "\n"
}

/// Adds a table of the flags that are `wanted`, if there are any.
fn add(text: &mut String, title: &str, command: &Command, wanted: impl Fn(&Arg) -> bool) {
    let is_shown = |arg: &&Arg| !arg.is_hide_set() && !arg.is_positional() && wanted(arg);
    let flags: Vec<&Arg> = command.get_arguments().filter(is_shown).collect();
    if flags.is_empty() {
        return;
    }
    let _ = writeln!(
        text,
        "\n### {title}\n\n| flag | variable | default | |\n| --- | --- | --- | --- |"
    );
    for flag in flags {
        let variable = flag.get_env().and_then(|it| it.to_str());
        let defaults = flag.get_default_values().iter();
        let default: Vec<&str> = defaults.filter_map(|it| it.to_str()).collect();
        let help = flag.get_help().unwrap().to_string().replace('|', "\\|");
        let help = match help.strip_suffix('.') {
            // One that ends in dots goes on.
            Some(rest) if !rest.ends_with('.') => rest,
            _ => &help,
        };
        let _ = writeln!(
            text,
            "| `--{}` | {} | {} | {} |",
            flag.get_long().unwrap(),
            variable.map(|it| format!("`{it}`")).unwrap_or_default(),
            default.join(","),
            help
        );
    }
}

#[test]
fn the_page_of_flags_and_variables_is_that_of_the_definitions() {
    let path = root().join("docs/reference/configuration.md");
    let page = fs::read_to_string(&path).unwrap();
    let (before, rest) = page.split_once(MARKS[0]).unwrap();
    let (told, after) = rest.split_once(MARKS[1]).unwrap();
    let tables = tables();
    if env::var("INFINICACHE_WRITE_DOCS").is_ok() {
        let page = [before, MARKS[0], &tables, MARKS[1], after].concat();
        return fs::write(&path, page).unwrap();
    }
    assert_eq!(
        told, tables,
        "INFINICACHE_WRITE_DOCS=1 has this test write the page anew"
    );
}

/// The words of a shell line after the name of our program, if it is one of ours.
fn words(line: &str) -> Option<Vec<&str>> {
    const BEGINNINGS: [&str; 4] = [
        "infinicache ",
        "cargo run --release -- ",
        "cargo run --release --features kubernetes -- ",
        "cargo run -- ",
    ];
    let line = line.trim_start().trim_start_matches("$ ");
    let rest = BEGINNINGS.iter().find_map(|it| line.strip_prefix(it))?;
    // Comments, redirections, pipes and what else is the shell's.
    let end = rest.find(['#', '>', '<', '|', '&', ';']);
    Some(
        rest[..end.unwrap_or(rest.len())]
            .split_whitespace()
            .collect(),
    )
}

/// What the program makes of the words that follow its name.
fn parse(words: Vec<&str>) -> Result<Cli, clap::Error> {
    Cli::try_parse_from(std::iter::once("infinicache").chain(words))
}

#[test]
fn each_shell_line_of_a_document_is_one_that_the_program_understands() {
    let mut seen = 0;
    for (path, text) in documents() {
        let text = text.replace("\\\n", " ");
        let blocks = text.split("```").skip(1).step_by(2).flat_map(str::lines);
        let indented = text.lines().filter(|it| it.starts_with("    "));
        for line in blocks.chain(indented) {
            let Some(words) = words(line) else { continue };
            if let Err(error) = parse(words) {
                panic!("{path}: {line}\n{error}");
            }
            seen += 1;
        }
    }
    assert!(seen > 15, "{seen}");
}

#[test]
fn each_command_that_a_sentence_names_exists() {
    for (path, text) in documents() {
        for span in code(&text) {
            let Some(words) = words(&span) else { continue };
            let Err(error) = parse(words) else { continue };
            // A sentence need not tell all that a command takes.
            let is_unknown = matches!(
                error.kind(),
                ErrorKind::InvalidSubcommand | ErrorKind::UnknownArgument
            );
            assert!(!is_unknown, "{path}: {span}\n{error}");
        }
    }
}

/// The long flags of a command and of those below it, hidden ones too.
fn flags(command: &Command, all: &mut BTreeSet<String>) {
    let names = command.get_arguments().filter_map(Arg::get_long);
    all.extend(names.map(str::to_owned));
    command.get_subcommands().for_each(|it| flags(it, all));
}

#[test]
fn each_flag_that_a_sentence_names_exists() {
    let mut all = BTreeSet::new();
    flags(&Cli::command(), &mut all);
    let operator = OperatorSettings::augment_args(Command::new("operator"));
    flags(&operator, &mut all);
    // Those of cargo.
    all.insert("features".into());
    let mut unknown = Vec::new();
    for (path, text) in documents() {
        let spans = code(&text).into_iter();
        let named = spans.filter_map(|it| Some(it.strip_prefix("--")?.to_owned()));
        let name = |it: String| it.split([' ', '=']).next().unwrap().to_owned();
        let gone = named.map(name).filter(|it| !all.contains(it));
        unknown.extend(gone.map(|it| format!("{path}: --{it}")));
    }
    assert!(unknown.is_empty(), "{unknown:#?}");
}
