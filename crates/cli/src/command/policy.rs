//! `infinicache policy`: prints the policies that are in effect.

use anyhow::{Context, Result};
use clap::Args;
use infinicache_remote::ProxySet;

use crate::{connect::Servers, exit};

const EXAMPLES: &str = "  infinicache policy --server cache:6378";

#[derive(Args)]
#[command(after_help = exit::help(EXAMPLES))]
pub struct ShowPolicies {
    #[command(flatten)]
    servers: Servers,
}

impl ShowPolicies {
    pub fn run(self) -> Result<()> {
        let show = async |proxies: &ProxySet| {
            for (server, info) in proxies.info("tiers").await? {
                exit::print(&format!("# {server}\n{}", lines(&info)))?;
            }
            Ok(())
        };
        let what = || format!("cannot get the policies of {}", self.servers);
        self.servers.inspect(show).with_context(what)
    }
}

/// Converts the policies in an `INFO` reply to the syntax of a policy file.
fn lines(info: &str) -> String {
    let policies = info
        .lines()
        .filter_map(|line| line.strip_prefix("policy")?.split_once(":keys="));
    let line = |(_, fields): (&str, &str)| {
        let class = fields.split(',').find_map(|it| it.strip_prefix("class="));
        let absent = class.filter(|it| !info.contains(&format!("class_{it}:")));
        let note = absent.map_or(String::new(), |it| {
            format!("# class {it} has no nodes; using memory instead\n")
        });
        format!("{note}{}\n", fields.replace(',', " ").replace("%2C", ","))
    };
    policies.map(line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn class_without_nodes_gets_a_comment() {
        let info =
            "class_disk:nodes=4\r\npolicy0:keys=a%2C*,class=disk\r\npolicy1:keys=*,class=far\r\n";
        assert_eq!(
            lines(info),
            "a,* class=disk\n# class far has no nodes; using memory instead\n* class=far\n"
        );
    }
}
