//! `infinicache completions`: prints a shell completion script.

use anyhow::Result;
use clap::{Args, Command};
use clap_complete::Shell;

use crate::exit;

const NAME: &str = "infinicache";

const EXAMPLES: &str = "  \
  source <(infinicache completions bash)
  infinicache completions zsh > _infinicache
  infinicache completions fish > ~/.config/fish/completions/infinicache.fish";

#[derive(Args)]
#[command(after_help = exit::help(EXAMPLES))]
pub struct Completions {
    /// Shell to generate the script for
    shell: Shell,
}

impl Completions {
    pub fn run(self, cli: &Command) -> Result<()> {
        // The generators would also offer hidden subcommands.
        let visible = cli.get_subcommands().filter(|it| !it.is_hide_set());
        let mut cli = Command::new(NAME)
            .version(env!("CARGO_PKG_VERSION"))
            .args(cli.get_arguments())
            .subcommands(visible.cloned());
        // The generators panic if a write fails, so they write to a buffer.
        let mut script = Vec::new();
        clap_complete::generate(self.shell, &mut cli, NAME, &mut script);
        exit::print(&String::from_utf8(script)?)
    }
}
