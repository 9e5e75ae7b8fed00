//! Subcommands, flags and their variables, read from the parsers that the programs run.

use std::{fs, iter};

use clap::{Arg, ArgAction, Args, Command, CommandFactory, Parser};
use infinicache::command::Cli;
use infinicache_mirror::MirrorSpec;
use infinicache_policy::KeyPolicy;
use infinicache_proxy::{config_file::file_flags, replica::ReplicaOptions};
use infinicache_s3::BucketSpec;

use crate::release::{self, Items, Release};

/// Calls `visit` for each program and subcommand, once for each way to spell it.
fn for_each_command(mut visit: impl FnMut(&str, &Command)) {
    fn walk(path: &str, command: &Command, visit: &mut impl FnMut(&str, &Command)) {
        visit(path, command);
        for subcommand in command.get_subcommands() {
            // Clap generates a copy of the whole tree below `help`.
            if subcommand.get_name() != "help" {
                for name in iter::once(subcommand.get_name()).chain(subcommand.get_all_aliases()) {
                    walk(&format!("{path} {name}"), subcommand, visit);
                }
            }
        }
    }

    let proxy = ReplicaOptions::augment_args(Command::new("infinicache-proxy"));
    let operator = infinicache_operator::settings::Program::command();
    for (name, mut program) in [
        ("infinicache", Cli::command()),
        ("infinicache-csi", infinicache_csi::PluginOptions::command()),
        ("infinicache-node", infinicache_node::Config::command()),
        ("infinicache-operator", operator),
        ("infinicache-proxy", proxy),
    ] {
        // Numbers the positional arguments, and copies global flags into subcommands.
        program.build();
        walk(name, &program, &mut visit);
    }
}

/// Returns every spelling of an argument: `--long`, `-s`, their aliases, or its position as `<1>`.
fn spellings(argument: &Arg) -> Vec<String> {
    let longs = argument.get_all_aliases().unwrap_or_default();
    let longs = longs.into_iter().chain(argument.get_long());
    let shorts = argument.get_all_short_aliases().unwrap_or_default();
    let shorts = shorts.into_iter().chain(argument.get_short());
    longs
        .map(|long| format!("--{long}"))
        .chain(shorts.map(|short| format!("-{short}")))
        .chain(argument.get_index().map(|index| format!("<{index}>")))
        .collect()
}

/// Returns the ways to use an argument, each as the text that follows its spelling in the list.
fn usages(argument: &Arg) -> Vec<String> {
    let count = argument.get_num_args().expect("the command is built");
    let is_repeatable = matches!(argument.get_action(), ArgAction::Append | ArgAction::Count);
    let delimiter = argument.get_value_delimiter().map(char::escape_default);
    let mut usages = Vec::new();
    usages.extend((count.min_values() == 0).then(String::new));
    usages.extend(count.takes_values().then(|| " VALUE".to_owned()));
    usages.extend(is_repeatable.then(|| " repeatable".to_owned()));
    usages.extend(delimiter.map(|delimiter| format!(" VALUE{delimiter}VALUE")));
    for value in argument.get_possible_values() {
        usages.extend(value.get_name_and_aliases().map(|name| format!(" ={name}")));
    }
    usages
}

#[test]
fn released_subcommands_and_flags_exist() {
    let mut current = Items::new();
    for_each_command(|path, command| {
        current.insert(path.to_owned());
        if command.is_subcommand_required_set() {
            current.insert(release::required(&format!("{path} <subcommand>")));
        }
        for argument in command.get_arguments() {
            for spelling in spellings(argument) {
                let subject = format!("{path} {spelling}");
                current.extend(usages(argument).iter().map(|it| format!("{subject}{it}")));
                if argument.is_required_set() {
                    current.insert(release::required(&subject));
                }
            }
        }
    });
    release::assert_kept("flags.txt", &current);
    release::assert_nothing_newly_required("flags.txt", &current, |subject| {
        subject.rsplit_once(' ').unwrap().0.to_owned()
    });
}

#[test]
fn released_variables_set_the_same_flags() {
    let mut current = Items::new();
    for_each_command(|path, command| {
        for argument in command.get_arguments() {
            if let Some(variable) = argument.get_env() {
                let item = |flag| format!("{path} {} {flag}", variable.display());
                current.extend(spellings(argument).into_iter().map(item));
            }
        }
    });
    release::assert_kept("variables.txt", &current);
}

/// Covers the syntax of values that have their own parser, which clap cannot enumerate.
#[test]
fn released_command_lines_parse() {
    let list = "command-lines.txt";
    let rejected = release::released(list).into_iter().filter_map(|line| {
        let error = Cli::try_parse_from(line.split(' ')).err()?;
        Some(format!("{line}: {error}"))
    });
    release::assert_none(list, "rejected", rejected);
}

/// Covers the syntax of `--config`. Its keys are those of `flags.txt` and `variables.txt`.
#[test]
fn released_configuration_files_parse() {
    let list = "config.yaml";
    let mut program = Cli::command();
    program.build();
    let up = program.find_subcommand("up").unwrap();
    let parse = |text: &str| -> anyhow::Result<Cli> {
        let flags = file_flags(up, text)?.into_iter();
        let words = ["infinicache", "up"].map(String::from).into_iter();
        let words = words.chain(flags.flat_map(|flag| flag.arguments));
        Ok(Cli::try_parse_from(words)?)
    };
    assert!(parse("no-such-flag: 1").is_err());
    for release in Release::with(list) {
        let text = fs::read_to_string(release.path(list)).unwrap();
        let errors = text.split("---\n").filter_map(|file| parse(file).err());
        let rejected = errors.map(|error| format!("{}: {error}", release.name));
        release::assert_none(list, "rejected", rejected);
    }
}

/// Panics unless `parse` accepts each value of `list`, and examines the settings in it.
fn assert_settings_parse(list: &str, parse: impl Fn(&str) -> anyhow::Result<()>) {
    assert!(parse("huggingface,no-such-setting=1").is_err());
    let values = release::released(list).into_iter();
    let rejected = values.filter_map(|value| Some(format!("{value}: {:#}", parse(&value).err()?)));
    release::assert_none(list, "rejected", rejected);
}

#[test]
fn released_bucket_settings_parse() {
    assert_settings_parse("buckets.txt", |value| {
        if let Some(policy) = value.parse::<BucketSpec>()?.policy() {
            KeyPolicy::parse(&policy)?;
        }
        Ok(())
    });
}

#[test]
fn released_mirror_settings_parse() {
    assert_settings_parse("mirrors.txt", |value| {
        value.parse::<MirrorSpec>()?;
        Ok(())
    });
}
