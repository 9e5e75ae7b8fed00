//! The command-line flags of the mirrors.

use std::{
    ops::{Deref, DerefMut},
    time::Duration,
};

use clap::{Arg, ArgAction, ArgMatches, Args, Command, FromArgMatches};
use infinicache_daemon::{parse_duration, units::format_duration};
use infinicache_host::text::settings;

use crate::{
    credentials_file::CredentialsFile,
    endpoint,
    spec::{MirrorKind, MirrorSpec, SpecError, invalid},
};

const DEFAULT_PORT: u16 = 9001;

/// The values of `--mirror`, without blank lines and comments.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MirrorList(Vec<MirrorSpec>);

impl Args for MirrorList {
    fn augment_args(command: Command) -> Command {
        let parse = |line: &str| {
            let is_blank = settings::content(line).is_empty();
            (!is_blank).then(|| line.parse::<MirrorSpec>()).transpose()
        };
        let help = "Mirror a model hub or a container registry: huggingface[=URL] or oci=URL, \
                    optionally followed by ,SETTING=VALUE. Repeat it for more";
        command.arg(
            Arg::new("mirrors")
                .long("mirror")
                .env("INFINICACHE_MIRRORS")
                .value_name("MIRROR")
                .value_delimiter('\n')
                .value_parser(parse)
                .action(ArgAction::Append)
                .help(help),
        )
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl FromArgMatches for MirrorList {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let lines = matches.get_many::<Option<MirrorSpec>>("mirrors");
        Ok(Self(
            lines.into_iter().flatten().flatten().cloned().collect(),
        ))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

impl Deref for MirrorList {
    type Target = Vec<MirrorSpec>;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

impl DerefMut for MirrorList {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.0
    }
}

/// Options for the mirrors.
#[derive(Args, Clone, Debug, PartialEq, Eq)]
pub struct MirrorOptions {
    /// The mirrors.
    #[command(flatten)]
    pub mirrors: MirrorList,

    /// Port of the mirrors; it is opened only if there is a mirror
    #[arg(long, env = "INFINICACHE_MIRROR_PORT", default_value_t = DEFAULT_PORT, value_name = "PORT")]
    pub mirror_port: u16,

    /// Path under which an ingress offers the mirror port, if it sends no X-Forwarded-Prefix
    #[arg(long, env = "INFINICACHE_MIRROR_PATH_PREFIX", value_name = "PATH", value_parser = parse_path_prefix)]
    pub mirror_path_prefix: Option<String>,

    /// How long the cache may be silent before a mirror streams from its upstream instead
    #[arg(long, env = "INFINICACHE_MIRROR_CACHE_TIMEOUT", default_value = "4s", value_name = "TIME", value_parser = parse_cache_timeout)]
    pub mirror_cache_timeout: Duration,
}

fn parse_path_prefix(text: &str) -> Result<String, SpecError> {
    let prefix = endpoint::parse_prefix(settings::content(text));
    prefix.ok_or_else(|| invalid("expected a path such as /mirror"))
}

fn parse_cache_timeout(text: &str) -> Result<Duration, SpecError> {
    let allowed = Duration::from_millis(100)..=Duration::from_secs(3600);
    let timeout = parse_duration(text.trim()).ok();
    let timeout = timeout.filter(|it| allowed.contains(it));
    timeout.ok_or_else(|| invalid("expected a duration from 100ms to 1h, such as 4s"))
}

impl Default for MirrorOptions {
    fn default() -> Self {
        Self {
            mirrors: MirrorList::default(),
            mirror_port: DEFAULT_PORT,
            mirror_path_prefix: None,
            mirror_cache_timeout: Duration::from_secs(4),
        }
    }
}

impl MirrorOptions {
    /// Returns whether there is a mirror, so that the port should be opened.
    pub fn is_enabled(&self) -> bool {
        !self.mirrors.is_empty()
    }

    /// Checks that every request can select its mirror.
    ///
    /// # Errors
    ///
    /// Fails if there are two hubs, or two registries with the same namespace.
    pub fn check(&self) -> Result<(), SpecError> {
        for (at, spec) in self.mirrors.iter().enumerate() {
            let mut earlier = self.mirrors[..at].iter().filter(|it| it.kind == spec.kind);
            match spec.kind {
                MirrorKind::HuggingFace if earlier.next().is_some() => {
                    return Err(invalid("--mirror huggingface can be given only once"));
                }
                MirrorKind::Oci if earlier.any(|it| it.namespace == spec.namespace) => {
                    return Err(invalid(format!(
                        "two mirrors have the namespace {}: set namespace=NAME for one of them",
                        spec.namespace
                    )));
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// Checks that the mirrors' own credentials can be read.
    ///
    /// # Errors
    ///
    /// Fails if a `credentials-file` is missing or invalid.
    pub fn check_files(&self) -> Result<(), SpecError> {
        let mut mirrors = self.mirrors.iter();
        mirrors.try_for_each(|it| CredentialsFile::open(it).map(drop))
    }

    /// Returns the environment variables that pass these options to another process.
    pub fn environment(&self) -> impl Iterator<Item = (&'static str, String)> + use<> {
        let mirrors = Vec::from_iter(self.mirrors.iter().map(ToString::to_string));
        let variables = [
            ("INFINICACHE_MIRRORS", mirrors.join("\n")),
            ("INFINICACHE_MIRROR_PORT", self.mirror_port.to_string()),
            (
                "INFINICACHE_MIRROR_CACHE_TIMEOUT",
                format_duration(self.mirror_cache_timeout),
            ),
        ];
        let prefix = self.mirror_path_prefix.clone();
        let prefix = prefix.map(|it| ("INFINICACHE_MIRROR_PATH_PREFIX", it));
        let variables = variables.into_iter().chain(prefix);
        self.is_enabled().then_some(variables).into_iter().flatten()
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Program {
        #[command(flatten)]
        options: MirrorOptions,
    }

    fn options(values: &[&str]) -> MirrorOptions {
        let flags = values.iter().flat_map(|it| ["--mirror", it]);
        Program::parse_from(["program"].into_iter().chain(flags)).options
    }

    #[test]
    fn a_list_is_read_as_people_write_it() {
        for text in [
            "huggingface\noci=https://r\n",
            "\u{feff}# Mirrors\r\n\r\n  HuggingFace # models\r\n\t\r\nOCI = https://R/ \r\n",
            "\"huggingface\noci=https://r\n\"",
            "'huggingface'\noci=\"https://r\",\n#oci=https://other",
        ] {
            let options = options(&[text]);
            let upstreams = Vec::from_iter(options.mirrors.iter().map(MirrorSpec::upstream));
            assert_eq!(upstreams, ["https://huggingface.co", "https://r"], "{text}");
        }
        assert!(!options(&["\n"]).is_enabled());
    }

    #[test]
    fn mirrors_must_be_distinguishable() {
        let distinct = options(&["huggingface", "oci=http://a", "oci=http://b"]);
        assert_eq!(distinct.check(), Ok(()));
        assert_eq!(distinct.environment().next().unwrap().1.lines().count(), 3);
        assert!(
            options(&["huggingface", "huggingface=http://a"])
                .check()
                .is_err()
        );
        assert!(
            options(&["oci=http://a", "oci=http://b,namespace=a"])
                .check()
                .is_err()
        );
        assert_eq!(options(&[]).environment().count(), 0);
    }
}
