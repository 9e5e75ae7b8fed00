//! `infinicache doctor`: checks a cache as its client, or its installation on Kubernetes.

mod cluster;

use std::{env, fmt::Write, path::PathBuf};

use anyhow::{Result, bail, ensure};
use clap::{ArgMatches, Args, Command, FromArgMatches, parser::ValueSource};

use self::cluster::Cluster;
use crate::{
    connect::{self, Servers},
    doctor::{self, Archive, Finding, Level},
    exit::{self, ExitReason},
    key::Key,
    name,
};

const EXAMPLES: &str = "  \
  infinicache doctor
  infinicache doctor hf://openai-community/gpt2
  infinicache doctor models/llama --server http://cache:9000
  infinicache doctor hf://openai-community/gpt2 --hosts 8 --namespace models
  infinicache doctor --archive report.tar.gz
  infinicache doctor --json | jq '.[] | select(.level == \"bad\")'
  infinicache doctor --namespace cache --context production

Reading NAME caches it, like any read. The exit status is 1 if any check fails.

Without NAME or --server, a build with Kubernetes support checks the current
cluster, if there is one. That is read-only, with one exception: inside the
cluster, each node is sent a wake without the secret, to verify that it is
reachable and rejects the request.

With NAME and --hosts, a Job loads all of NAME on that many hosts at once,
first from its origin and then from the cache, and is deleted afterwards.";

#[derive(Args)]
#[command(after_help = exit::help(EXAMPLES), mut_arg("db", |db| db.hide(true)))]
pub struct Doctor {
    // This comes first, because each later field removes its flag from the matches.
    #[command(flatten)]
    typed: Typed,

    /// What to read: hf://OWNER/NAME[@REVISION], or a bucket's prefix or object
    #[arg(value_name = "NAME")]
    target: Option<Key>,

    /// Print JSON
    #[arg(long)]
    json: bool,

    /// Also write a .tar.gz for a bug report: versions, settings, status, metrics and recent logs
    ///
    /// It has no credentials and no content, but it has the names of buckets, models and hosts.
    #[arg(long, value_name = "FILE")]
    archive: Option<PathBuf>,

    /// Admin port of a cache outside Kubernetes, whose metrics go into the archive
    #[arg(
        long,
        default_value_t = 6380,
        value_name = "PORT",
        requires = "archive",
        hide_short_help = true
    )]
    admin_port: u16,

    /// Run as a pod of --hosts
    #[arg(long, hide = true)]
    pilot_host: bool,

    #[command(flatten)]
    servers: Servers,

    #[command(flatten)]
    cluster: Cluster,
}

/// Which kinds of flags are on the command line. Variables do not count, because other programs set them too.
struct Typed {
    server: bool,
    cluster: bool,
    /// `--name`, whose default does not apply to `--hosts`.
    name: bool,
}

impl Doctor {
    pub fn run(self) -> Result<()> {
        if self.pilot_host {
            return connect::run_unconnected(async || {
                doctor::serve_as_pilot_host(&self.servers).await
            });
        }
        let is_stdout = self.archive.as_deref().is_some_and(|path| path == "-");
        let text_of_refusal =
            "--archive: expected a file, because the findings go to standard output";
        ensure!(!is_stdout, ExitReason::Invalid(text_of_refusal.into()));
        let mut archive = self.archive.as_ref().map(|_| Archive::of_this_command());
        let findings = self.findings(archive.as_mut())?;
        if self.json {
            exit::print(&format!("{}\n", serde_json::to_string_pretty(&findings)?))?;
        } else {
            exit::print(&text(&findings))?;
        }
        if let Some((mut archive, path)) = archive.zip(self.archive) {
            archive.add("findings.txt", anyhow::Ok(text(&findings)));
            archive.write(&path)?;
            exit::notice(format_args!(
                "wrote {}; it names your buckets, models and hosts, so look through it before you share it",
                path.display()
            ));
        }
        match count(&findings, Level::Bad) {
            0 => Ok(()),
            1 => bail!("1 check failed"),
            bad => bail!("{bad} checks failed"),
        }
    }

    /// Runs the checks, and adds the state of what they have checked to `archive`.
    fn findings(&self, mut archive: Option<&mut Archive>) -> Result<Vec<Finding>> {
        if let Some(target) = self.target.as_ref().filter(|_| self.cluster.has_hosts()) {
            let text =
                "--hosts reads from a Cache on Kubernetes: leave out --server and --mirror-url";
            ensure!(!self.typed.server, ExitReason::Invalid(text.into()));
            return self.cluster.pilot(
                &name::parse(target)?,
                self.typed.name,
                &self.servers,
                archive,
            );
        }
        if self.target.is_some() || self.typed.server {
            let text = "NAME and --server check a cache as its client: leave out the flags for Kubernetes, or add \
                        --hosts to read NAME from pods";
            ensure!(!self.typed.cluster, ExitReason::Invalid(text.into()));
        // JSON has one finding per node, for programs.
        } else if let Some(findings) =
            self.cluster
                .findings(self.typed.cluster, !self.json, archive.as_deref_mut())?
        {
            if !self.typed.cluster && env::var_os("INFINICACHE_SERVERS").is_some() {
                exit::notice(
                    "checked the cluster; to check INFINICACHE_SERVERS, give NAME or --server",
                );
            }
            return Ok(findings);
        }
        let name = self.target.as_ref().map(name::parse).transpose()?;
        connect::run_unconnected(async || {
            let findings = doctor::as_client(&self.servers, name.as_ref()).await?;
            if let Some(archive) = archive {
                archive.add_caches(&self.servers, self.admin_port).await;
            }
            Ok(findings)
        })
    }
}

impl FromArgMatches for Typed {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let is_typed = |id| matches.value_source(id) == Some(ValueSource::CommandLine);
        Ok(Self {
            server: is_typed("given") || is_typed("mirror_url"),
            cluster: cluster::FLAGS.into_iter().any(is_typed),
            name: is_typed("name"),
        })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

impl Args for Typed {
    fn augment_args(command: Command) -> Command {
        command
    }

    fn augment_args_for_update(command: Command) -> Command {
        command
    }
}

fn count(findings: &[Finding], level: Level) -> usize {
    findings.iter().filter(|it| it.level == level).count()
}

/// Formats one line per finding, each followed by its advice, and then the totals.
fn text(findings: &[Finding]) -> String {
    let mut text = String::new();
    for finding in findings {
        let Finding {
            subject,
            level,
            found,
            advice,
        } = finding;
        let _ = writeln!(text, "{:8}  {subject}: {found}", level.as_str());
        if !advice.is_empty() {
            let _ = writeln!(text, "{:8}  > {advice}", "");
        }
    }
    let levels = [Level::Good, Level::Unknown, Level::Doubtful, Level::Bad];
    let counts = levels.map(|level| format!("{} {}", count(findings, level), level.as_str()));
    let _ = writeln!(text, "\n{}", counts.join(", "));
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_prints_advice_below_each_finding() {
        let findings = [
            Finding::good("kubernetes", "v1.32.1"),
            Finding::bad("ingress", "not configured", "choose one"),
        ];
        let expected = "good      kubernetes: v1.32.1\n\
                        bad       ingress: not configured\n          > choose one\n\
                        \n1 good, 0 unknown, 0 doubtful, 1 bad\n";
        assert_eq!(text(&findings), expected);
    }
}
