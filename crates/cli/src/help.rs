//! Controls the layout of `--help`.

use clap::Command;

/// The default template of clap, without the text that follows the options.
const TEMPLATE: &str = "{before-help}{about-with-newline}\n{usage-heading} {usage}\n\n{all-args}";

/// Makes `command` print its examples verbatim, whatever the width of the terminal.
///
/// clap wraps `after_help`, which splits a long example into two shell commands. It does not wrap
/// the literal text of a template. Examples must therefore not contain braces.
pub fn with_unwrapped_examples(command: Command) -> Command {
    let Some(examples) = command.get_after_help() else {
        return command;
    };
    let template = format!("{TEMPLATE}\n\n{examples}");
    command.help_template(template)
}
