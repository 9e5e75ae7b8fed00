//! The assignment of a Redis Cluster's hash slots to its servers.

use std::ops::RangeInclusive;

/// The primaries of a cluster and their slots.
#[derive(Debug, Default)]
pub struct Slots {
    /// Each primary as `host:port`. The host is empty if the server does not know its own address.
    pub servers: Vec<String>,
    /// Sorted ranges of slots, each with an index into `servers`.
    ranges: Vec<(RangeInclusive<u16>, usize)>,
}

impl Slots {
    /// Parses the reply to `CLUSTER NODES`. Skips servers that have no slots, and migrations.
    pub fn parse(nodes: &str) -> Self {
        let mut slots = Self::default();
        for line in nodes.lines() {
            let mut fields = line.split_ascii_whitespace();
            let address = fields.nth(1).and_then(|it| it.split(['@', ',']).next());
            let Some((host, port)) = address.and_then(|it| it.rsplit_once(':')) else {
                continue;
            };
            let before = slots.ranges.len();
            for field in fields.skip(6) {
                let (first, last) = field.split_once('-').unwrap_or((field, field));
                if let (Ok(first), Ok(last)) = (first.parse(), last.parse()) {
                    slots.ranges.push((first..=last, slots.servers.len()));
                }
            }
            if slots.ranges.len() > before {
                slots.servers.push(if host.contains(':') {
                    format!("[{host}]:{port}")
                } else {
                    format!("{host}:{port}")
                });
            }
        }
        slots.ranges.sort_by_key(|(range, _)| *range.start());
        slots
    }

    /// Returns the index of the server that has `key`, or `None` if its slot is unassigned.
    pub fn server_of(&self, key: &[u8]) -> Option<usize> {
        let slot = redis_protocol::redis_keyslot(key);
        let after = self.ranges.partition_point(|(it, _)| *it.start() <= slot);
        let (range, server) = self.ranges[..after].last()?;
        range.contains(&slot).then_some(*server)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn keys_are_routed_to_primaries() {
        let slots = Slots::parse(
            "a 10.0.0.1:1@2,name master - 0 0 1 connected 12182 13000-16383 [5->-b]\n\
             c 10.0.0.3:1@2 slave a 0 0 1 connected\n\
             b ::1:7@8 myself,master - 0 0 2 connected 0-6000\n",
        );
        assert_eq!(slots.servers, ["10.0.0.1:1", "[::1]:7"]);
        // Their slots are 12182, 5061, 5061 and 11058.
        let found = ["foo", "bar", "{bar}foo", "somekey"].map(|it| slots.server_of(it.as_bytes()));
        assert_eq!(found, [Some(0), Some(1), Some(1), None]);
    }

    proptest! {
        #[test]
        fn any_reply_routes_to_a_listed_server(
            nodes in "(([a:@,]{1,4} ){8}([0-9]{1,5}(-[0-9]{1,5})? ){0,3}\n){0,5}", key in "[a-z{}]{0,8}",
        ) {
            let slots = Slots::parse(&nodes);
            prop_assert!(slots.server_of(key.as_bytes()).is_none_or(|it| it < slots.servers.len()));
        }
    }
}
