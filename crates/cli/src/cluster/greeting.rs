//! What `up` prints when the cache is ready.

use std::{
    net::{IpAddr, Ipv4Addr, SocketAddr},
    path,
};

use anyhow::Result;

use super::plan::{Plan, reachable};
use crate::exit;

/// Where the other commands look for a cache that they are not told of.
const DEFAULT_SERVER: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 6378);

/// Prints it to standard output.
///
/// # Errors
///
/// As of [`exit::unwritten`].
pub(super) fn print(plan: &Plan, proxies: &[SocketAddr], activator: SocketAddr) -> Result<()> {
    exit::print(&text(plan, proxies, activator))
}

fn text(plan: &Plan, proxies: &[SocketAddr], activator: SocketAddr) -> String {
    let Plan {
        nodes,
        data,
        parity,
        memory,
        ..
    } = plan;
    let redis = reachable(plan.redis);
    let admin = reachable(plan.admin);
    let (host, port) = (redis.ip(), redis.port());
    let others: Vec<String> = proxies[1..]
        .iter()
        .map(|it| reachable(*it).to_string())
        .collect();
    let others = if others.is_empty() {
        String::new()
    } else {
        format!("the same cache  {}\n", others.join(" "))
    };
    let classes = plan
        .classes
        .iter()
        .fold(String::new(), |text, it| format!("{text}{it}, "));
    let (redis_login, login) = login_flags(plan);
    let server = if redis == DEFAULT_SERVER {
        String::new()
    } else {
        format!(" --server {redis}")
    };
    format!(
        "infinicache is ready at {redis}: {nodes} nodes of {memory}, {classes}code {data}+{parity}\n\
         \n\
         \x20   redis-cli -h {host} -p {port}{redis_login} SET greeting hello\n\
         \x20   redis-cli -h {host} -p {port}{redis_login} GET greeting\n\
         \x20   infinicache put backup ./backup.tar{server}{login}\n\
         \x20   infinicache get backup -o ./copy.tar{server}{login}\n\
         \n\
         {others}\
         status    http://{admin}/\n\
         metrics   http://{admin}/metrics\n\
         nodes     http://{activator}/\n\
         \n\
         Ctrl-C stops everything.\n"
    )
}

/// Returns the flags with which `redis-cli` and `infinicache` authenticate to this cache.
fn login_flags(plan: &Plan) -> (&'static str, String) {
    if let Some(file) = &plan.access.password_file {
        let file = path::absolute(file).unwrap_or_else(|_| file.clone());
        let file = file.to_string_lossy();
        let quoted = shlex::try_quote(&file).unwrap_or("FILE".into());
        (" --askpass", format!(" --password-file {quoted}"))
    } else if plan.access.acl_file.is_some() {
        (
            " --user NAME --askpass",
            " --user NAME --password-file FILE".into(),
        )
    } else {
        ("", String::new())
    }
}
