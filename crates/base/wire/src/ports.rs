//! How a client that knows one port of a proxy or front learns the others.
//!
//! ```text
//! Redis port   IC.S3PORT ALL     -PORTS redis=6378 s3=9000 mirror=9001
//! HTTP ports   HEAD /?ic-ports   x-infinicache-ports: redis=6378 s3=9000 mirror=9001
//!                                x-infinicache-port: s3=9000
//! ```
//!
//! Neither needs a login. The numbers are those that the process binds, which a Service or a forwarded port may map
//! to others. A client detects that by comparing the port that it dialled with the one that answered.
//!
//! The list omits ports that are not open, and names the Redis port with TLS `rediss`. The HTTP ports also send both
//! headers in response to any request whose `User-Agent` starts with `infinicache/`.

use std::fmt;

use crate::s3_direct;

/// The argument of [`s3_direct::PORT_COMMAND`] that asks for all ports. Older servers ignore it.
pub const ALL: &str = "ALL";

/// The start of the reply to that command, which the [`Ports`] follow.
pub const REPLY_PREFIX: &str = "PORTS";

/// The query of a `HEAD` request that asks only for the headers below. Unlike a health check, it wakes a cache.
pub const QUERY: &str = "ic-ports";

/// The response header with the [`Ports`] of the process.
pub const PORTS_HEADER: &str = "x-infinicache-ports";

/// The response header with the one port that has received the request, written like [`Ports`].
pub const OWN_PORT_HEADER: &str = "x-infinicache-port";

/// The header of a request that is meant for the S3 port. A mirror port answers it with the status 421.
pub const FOR_S3_HEADER: &str = "x-infinicache-for-s3";

/// The header of a request that is meant for one `Cache`, as `NAMESPACE/NAME`. Any other cache answers it with the
/// status 421. Releases up to 0.4 ignore it.
pub const FOR_CACHE_HEADER: &str = "x-infinicache-for-cache";

/// The client ports of a process. Each is `None` unless it is open.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Ports {
    /// The Redis port without TLS.
    pub redis: Option<u16>,
    /// The Redis port with TLS.
    pub rediss: Option<u16>,
    /// The port of the S3 gateway.
    pub s3: Option<u16>,
    /// The port of the mirrors.
    pub mirror: Option<u16>,
}

impl Ports {
    /// Parses the output of [`ToString`]. It skips unknown words, so that later releases can add some.
    pub fn parse(text: &str) -> Self {
        let port = |name: &str| {
            let mut pairs = text.split(' ').filter_map(|word| word.split_once('='));
            let (_, number) = pairs.find(|(key, _)| *key == name)?;
            number.parse().ok().filter(|port| *port != 0)
        };
        Self {
            redis: port("redis"),
            rediss: port("rediss"),
            s3: port("s3"),
            mirror: port("mirror"),
        }
    }

    /// Returns the reply to [`s3_direct::PORT_COMMAND`] with its first `argument`.
    pub fn reply(self, argument: Option<&[u8]>) -> String {
        if argument.is_some_and(|argument| argument.eq_ignore_ascii_case(ALL.as_bytes())) {
            format!("{REPLY_PREFIX} {self}")
        } else {
            s3_direct::port_reply(self.s3)
        }
    }
}

impl fmt::Display for Ports {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let all = [
            ("redis", self.redis),
            ("rediss", self.rediss),
            ("s3", self.s3),
            ("mirror", self.mirror),
        ];
        let words = all
            .into_iter()
            .filter_map(|(name, port)| Some(format!("{name}={}", port?)));
        f.write_str(&Vec::from_iter(words).join(" "))
    }
}

#[cfg(test)]
mod tests {
    use proptest::{option, prelude::*, test_runner::RngSeed};

    use super::*;

    #[test]
    fn older_clients_get_only_the_s3_port() {
        let ports = Ports::parse("redis=1 later=2 s3=3 mirror=65536 rediss=0");
        assert_eq!(ports.reply(None), "S3PORT 3");
        assert_eq!(ports.reply(Some(b"all")), "PORTS redis=1 s3=3");
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn ports_survive_unknown_words(
            [redis, rediss, s3, mirror] in prop::array::uniform4(option::of(1..=u16::MAX)),
            unknown in "[a-z=é0-9]{0,9}",
        ) {
            let ports = Ports { redis, rediss, s3, mirror };
            prop_assert_eq!(Ports::parse(&format!("x{unknown} {ports}")), ports);
        }
    }
}
