//! Generates the tables in `docs/reference/configuration.md` from the programs' definitions, and
//! checks that the flags and commands in all documents exist.

use std::{collections::BTreeSet, env, fmt::Write, fs};

use clap::{Arg, Args, Command, CommandFactory, Parser, error::ErrorKind};
use infinicache::command::Cli;
use infinicache_operator::OperatorSettings;

use crate::documents::{code, documents, root};

/// The lines that enclose the generated part of the page.
const MARKERS: [&str; 2] = ["<!-- the tables begin -->\n", "<!-- the tables end -->\n"];

/// The subcommands that are also separate binaries.
const PROGRAMS: [(&str, &str); 2] = [("proxy", "infinicache-proxy"), ("node", "infinicache-node")];

/// The help heading of the flags shared by all commands that connect to a cache.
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
    let (up, proxy) = (of("up"), of("proxy"));
    let is_inherited = |arg: &Arg| proxy.get_arguments().any(|it| is_identical(it, arg));
    add(&mut text, "`infinicache up`", up, |arg| !is_inherited(arg));
    let inherited: Vec<String> = up
        .get_arguments()
        .filter(|arg| is_listed(arg) && is_inherited(arg))
        .map(|arg| format!("`--{}`", arg.get_long().unwrap()))
        .collect();
    let _ = writeln!(
        text,
        "\nIt also accepts these flags of the proxy: {}.",
        inherited.join(", ")
    );
    let is_shared = |arg: &Arg| arg.get_help_heading() == Some(CONNECTION);
    add(
        &mut text,
        "Commands that connect to a cache",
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

/// Returns whether `arg` is a flag that the page lists.
fn is_listed(arg: &Arg) -> bool {
    !arg.is_hide_set() && !arg.is_positional()
}

/// Returns whether two flags have the same name, variable, default and help.
fn is_identical(one: &Arg, other: &Arg) -> bool {
    let help = |arg: &Arg| arg.get_help().map(|it| it.to_string());
    one.get_long() == other.get_long()
        && one.get_env() == other.get_env()
        && one.get_default_values() == other.get_default_values()
        && help(one) == help(other)
}

/// Appends a table of the `wanted` flags, if there are any. It has a column for variables only if
/// one of the flags has a variable.
fn add(text: &mut String, title: &str, command: &Command, wanted: impl Fn(&Arg) -> bool) {
    let is_shown = |arg: &&Arg| is_listed(arg) && wanted(arg);
    let flags: Vec<&Arg> = command.get_arguments().filter(is_shown).collect();
    if flags.is_empty() {
        return;
    }
    let has_variables = flags.iter().any(|flag| flag.get_env().is_some());
    let header = if has_variables {
        "| flag | variable | default | |\n| --- | --- | --- | --- |"
    } else {
        "| flag | default | |\n| --- | --- | --- |"
    };
    let _ = writeln!(text, "\n### {title}\n\n{header}");
    for flag in flags {
        let defaults = flag.get_default_values().iter();
        let default: Vec<&str> = defaults.filter_map(|it| it.to_str()).collect();
        let help = flag.get_help().unwrap().to_string().replace('|', "\\|");
        let help = match help.strip_suffix('.') {
            // Remove a final period, but keep an ellipsis.
            Some(rest) if !rest.ends_with('.') => rest,
            _ => &help,
        };
        let mut cells = vec![format!("`--{}`", flag.get_long().unwrap())];
        if has_variables {
            let variable = flag.get_env().and_then(|it| it.to_str());
            cells.push(variable.map(|it| format!("`{it}`")).unwrap_or_default());
        }
        cells.push(default.join(","));
        cells.push(help.to_owned());
        let _ = writeln!(text, "| {} |", cells.join(" | "));
    }
}

#[test]
fn configuration_page_is_up_to_date() {
    let path = root().join("docs/reference/configuration.md");
    let page = fs::read_to_string(&path).unwrap();
    let (before, rest) = page.split_once(MARKERS[0]).unwrap();
    let (actual, after) = rest.split_once(MARKERS[1]).unwrap();
    let tables = tables();
    if env::var("INFINICACHE_WRITE_DOCS").is_ok() {
        let page = [before, MARKERS[0], &tables, MARKERS[1], after].concat();
        return fs::write(&path, page).unwrap();
    }
    assert_eq!(
        actual, tables,
        "the page is out of date; regenerate it with INFINICACHE_WRITE_DOCS=1"
    );
}

/// Returns the arguments of a shell line, or `None` if it does not run `infinicache`.
fn words(line: &str) -> Option<Vec<&str>> {
    const PREFIXES: [&str; 4] = [
        "infinicache ",
        "cargo run --release -- ",
        "cargo run --release --features kubernetes -- ",
        "cargo run -- ",
    ];
    let line = line.trim_start().trim_start_matches("$ ");
    let rest = PREFIXES.iter().find_map(|it| line.strip_prefix(it))?;
    // Stop at comments, redirections, pipes and other shell syntax.
    let end = rest.find(['#', '>', '<', '|', '&', ';']);
    Some(
        rest[..end.unwrap_or(rest.len())]
            .split_whitespace()
            .collect(),
    )
}

/// Parses `words` as the arguments of `infinicache`.
fn parse(words: Vec<&str>) -> Result<Cli, clap::Error> {
    Cli::try_parse_from(std::iter::once("infinicache").chain(words))
}

#[test]
fn shell_examples_parse() {
    let mut seen = 0;
    for (path, text) in documents() {
        let text = text.replace("\\\n", " ");
        // In a console's transcript, the other lines are output.
        let blocks = text.split("```").skip(1).step_by(2).flat_map(|block| {
            let is_transcript = block.starts_with("console");
            block
                .lines()
                .filter(move |line| !is_transcript || line.starts_with("$ "))
        });
        let indented = text.lines().filter(|it| it.starts_with("    "));
        for line in blocks.chain(indented) {
            let Some(words) = words(line) else { continue };
            if let Err(error) = parse(words) {
                panic!("{path}: {line}\n{error}");
            }
            seen += 1;
        }
    }
    assert!(seen > 15, "found only {seen} shell examples");
}

#[test]
fn documented_commands_exist() {
    for (path, text) in documents() {
        for span in code(&text) {
            let Some(words) = words(&span) else { continue };
            let Err(error) = parse(words) else { continue };
            // Inline code may omit required arguments.
            let is_unknown = matches!(
                error.kind(),
                ErrorKind::InvalidSubcommand | ErrorKind::UnknownArgument
            );
            assert!(!is_unknown, "{path}: {span}\n{error}");
        }
    }
}

/// Collects the long flags of a command and its subcommands, including hidden ones.
fn flags(command: &Command, all: &mut BTreeSet<String>) {
    let names = command.get_arguments().filter_map(Arg::get_long);
    all.extend(names.map(str::to_owned));
    command.get_subcommands().for_each(|it| flags(it, all));
}

#[test]
fn documented_flags_exist() {
    let mut all = BTreeSet::new();
    flags(&Cli::command(), &mut all);
    let operator = OperatorSettings::augment_args(Command::new("operator"));
    flags(&operator, &mut all);
    // A flag of Cargo.
    all.insert("features".into());
    // Flags of vLLM.
    all.extend(
        [
            "api-server-count",
            "enable-elastic-ep",
            "enable-eplb",
            "enable-expert-parallel",
            "enable-sleep-mode",
            "hf-token",
            "load-format",
            "model-loader-extra-config",
            "revision",
            "tokenizer",
        ]
        .map(String::from),
    );
    let mut unknown = Vec::new();
    for (path, text) in documents() {
        let spans = code(&text).into_iter();
        let named = spans.filter_map(|it| Some(it.strip_prefix("--")?.to_owned()));
        let name = |it: String| it.split([' ', '=']).next().unwrap().to_owned();
        let missing = named.map(name).filter(|it| !all.contains(it));
        unknown.extend(missing.map(|it| format!("{path}: --{it}")));
    }
    assert!(unknown.is_empty(), "unknown flags: {unknown:#?}");
}
