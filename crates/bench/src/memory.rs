//! The memory use that a target reports.

use std::time::Duration;

use serde::Serialize;
use tokio::time;

use crate::{request::Failure, resp::connection::RespConnection, target::Target};

/// Memory use in bytes, from `INFO memory`. Fields that the server omits are `None`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Memory {
    /// Memory for values: everything that Redis has allocated, or what infinicache's nodes store.
    pub used: Option<u64>,
    /// Resident memory of the process that serves the connection.
    pub resident: Option<u64>,
}

impl Memory {
    /// Queries a target's memory use.
    ///
    /// # Errors
    ///
    /// Fails if the target does not reply in time or rejects `INFO`.
    pub async fn query(target: &Target, timeout: Duration) -> Result<Self, Failure> {
        let address = match target {
            Target::Redis(address) | Target::Replicated(address, _) => address,
            // One server's figure would be taken for that of the whole cluster.
            Target::Cluster(_) | Target::Http(_) => return Ok(Self::default()),
            Target::Infinicache(addresses) => addresses.first().ok_or(Failure::Protocol)?,
        };
        let asking = async {
            let mut connection = RespConnection::open(address).await?;
            connection.text(&["INFO", "memory"]).await
        };
        let info = time::timeout(timeout, asking).await;
        Ok(Self::parse(&info.map_err(|_| Failure::TimedOut)??))
    }

    fn parse(info: &str) -> Self {
        let number = |wanted: &str| {
            let lines = info.lines().filter_map(|line| line.split_once(':'));
            let mut values = lines.filter_map(|(name, value)| (name == wanted).then_some(value));
            values.next()?.trim().parse().ok()
        };
        Self {
            used: number("used_memory"),
            resident: number("used_memory_rss"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_known_fields_and_ignores_others() {
        let info =
            "# Memory\r\nused_memory:1024\r\nused_memory_human:1K\r\nused_memory_rss:4096\r\n";
        let memory = Memory {
            used: Some(1024),
            resident: Some(4096),
        };
        assert_eq!(Memory::parse(info), memory);
        assert_eq!(Memory::parse("used_memory:x\r\n:\r\n"), Memory::default());
    }
}
