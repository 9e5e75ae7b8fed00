//! What clients say before they use a cache, and what is answered to that.

use std::collections::BTreeMap;

use bytes::Bytes;
use infinicache_resp::{Outbox, Protocol};
use redis_protocol::resp2::types::BytesFrame;

use crate::login::{Login, Proof};

/// The version of Redis that proxies say they are.
const REDIS_VERSION: &str = "7.4.0";

const OK: BytesFrame = BytesFrame::SimpleString(Bytes::from_static(b"OK"));

const NOAUTH: Reaction = Reaction::Refuse("NOAUTH Authentication required.");

const WRONGPASS: Reaction =
    Reaction::Refuse("WRONGPASS invalid username-password pair or user is disabled.");

/// What becomes of a command.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Reaction {
    /// It is an empty line, which has no reply.
    Ignore,
    /// The doorman answers it.
    Say(BytesFrame),
    /// The doorman answers it with this error.
    Refuse(&'static str),
    /// The doorman says what server this is, in that version of RESP.
    Introduce(Protocol),
    /// The doorman answers it, and closes the connection.
    Part,
    /// It takes the cache.
    Wake,
}

impl Reaction {
    /// Queues the doorman's reply, if it has one.
    pub(crate) fn reply(&self, replies: &mut Outbox) {
        match self {
            Self::Ignore | Self::Wake => {}
            Self::Say(frame) => replies.frame(frame),
            Self::Refuse(text) => replies.error(text.as_bytes()),
            Self::Introduce(protocol) => {
                replies.protocol = *protocol;
                replies.map(&introduction(*protocol));
            }
            Self::Part => replies.frame(&OK),
        }
    }
}

/// What a client has said so far.
#[derive(Debug)]
pub(crate) struct Greeting<'a> {
    login: &'a Login,
    is_known: bool,
    /// What has to be told to a proxy: of each sort the last, and in this order.
    told: BTreeMap<(Rank, String), Vec<u8>>,
}

/// What the doorman sends to a proxy first: the rest may need it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Rank {
    Login,
    Protocol,
    Rest,
}

impl<'a> Greeting<'a> {
    pub(crate) fn new(login: &'a Login) -> Self {
        Self {
            login,
            is_known: !matches!(login, Login::Password(_) | Login::Required),
            told: BTreeMap::new(),
        }
    }

    pub(crate) fn login(&self) -> &Login {
        self.login
    }

    /// What a proxy has to be told before anything else.
    pub(crate) fn told(&self) -> impl Iterator<Item = &[u8]> {
        self.told.values().map(Vec::as_slice)
    }

    /// Answers a command, which was sent as `bytes`.
    pub(crate) fn answer(&mut self, arguments: &[&[u8]], bytes: &[u8]) -> Reaction {
        let word = |at: usize| {
            let word = arguments.get(at).copied().unwrap_or_default();
            String::from_utf8_lossy(word).to_ascii_lowercase()
        };
        let name = word(0);
        let mut keep = |rank, sort: String| {
            self.told.insert((rank, sort), bytes.to_vec());
            Reaction::Say(OK)
        };
        match (&*name, &arguments[arguments.len().min(1)..]) {
            ("", _) => Reaction::Ignore,
            ("quit", _) => Reaction::Part,
            ("auth", [password]) => self.log_in(None, password, bytes),
            ("auth", [user, password]) => self.log_in(Some(user), password, bytes),
            ("hello", rest) => self.hello(rest, bytes),
            // A front or a proxy authenticates with the pool's secret, which only the cache can check.
            ("ic.peer", _) => Reaction::Wake,
            // The proxy would refuse these when they are replayed, and the client would be cut off.
            ("select" | "client", _) if !self.is_known => NOAUTH,
            _ if !self.is_known && matches!(self.login, Login::Password(_)) => NOAUTH,
            ("ping", []) => Reaction::Say(BytesFrame::SimpleString("PONG".into())),
            ("ping" | "echo", [text]) => Reaction::Say(bulk(text)),
            ("select", [[b'0'..=b'9']]) => keep(Rank::Rest, name),
            ("client", [_, _]) if word(1) == "setname" => keep(Rank::Rest, name),
            ("client", [_, _, _])
                if word(1) == "setinfo" && ["lib-name", "lib-ver"].contains(&&*word(2)) =>
            {
                keep(Rank::Rest, format!("{name} {}", word(2)))
            }
            ("info", _) => Reaction::Say(bulk(info())),
            _ => Reaction::Wake,
        }
    }

    fn log_in(&mut self, user: Option<&[u8]>, password: &[u8], bytes: &[u8]) -> Reaction {
        match self.login.judge(user, password) {
            Proof::Accepted => {
                self.is_known = true;
                let sort = (Rank::Login, "auth".to_owned());
                self.told.insert(sort, bytes.to_vec());
                Reaction::Say(OK)
            }
            Proof::Refused => WRONGPASS,
            Proof::Unknown => Reaction::Wake,
        }
    }

    /// `HELLO [2 | 3 [AUTH username password] [SETNAME name]]`
    fn hello(&mut self, rest: &[&[u8]], bytes: &[u8]) -> Reaction {
        let protocol = match rest.first().copied() {
            None | Some(b"2") => Protocol::Resp2,
            Some(b"3") => Protocol::Resp3,
            Some(_) => return Reaction::Wake,
        };
        let mut options = rest.get(1..).unwrap_or_default();
        let mut proves = false;
        while let [option, more @ ..] = options {
            options = match (option.to_ascii_lowercase().as_slice(), more) {
                (b"auth", [user, password, more @ ..]) => {
                    match self.login.judge(Some(user), password) {
                        Proof::Accepted => proves = true,
                        Proof::Refused => return WRONGPASS,
                        Proof::Unknown => return Reaction::Wake,
                    }
                    more
                }
                (b"setname", [_, more @ ..]) => more,
                _ => return Reaction::Wake,
            };
        }
        if proves {
            self.is_known = true;
            // Another HELLO need not prove it again.
            let sort = (Rank::Login, "auth".to_owned());
            self.told.insert(sort, bytes.to_vec());
        }
        if !self.is_known {
            return NOAUTH;
        }
        if !rest.is_empty() {
            let sort = (Rank::Protocol, "hello".to_owned());
            self.told.insert(sort, bytes.to_vec());
        }
        Reaction::Introduce(protocol)
    }
}

fn bulk(text: impl AsRef<[u8]>) -> BytesFrame {
    BytesFrame::BulkString(Bytes::copy_from_slice(text.as_ref()))
}

fn introduction(protocol: Protocol) -> BytesFrame {
    let fields = [
        ("server", bulk("redis")),
        ("version", bulk(REDIS_VERSION)),
        ("proto", BytesFrame::Integer(protocol as i64)),
        ("id", BytesFrame::Integer(1)),
        ("mode", bulk("standalone")),
        ("role", bulk("master")),
        ("modules", BytesFrame::Array(Vec::new())),
    ];
    let fields = fields.into_iter();
    BytesFrame::Array(fields.flat_map(|(name, it)| [bulk(name), it]).collect())
}

/// As much as clients and probes look for.
fn info() -> String {
    format!(
        "# Server\r\nredis_version:{REDIS_VERSION}\r\nredis_mode:standalone\r\n\
         # Persistence\r\nloading:0\r\n# Replication\r\nrole:master\r\n"
    )
}

#[cfg(test)]
mod tests {
    use bytes::Buf;

    use super::*;

    fn ask(greeting: &mut Greeting<'_>, line: &str) -> Reaction {
        let arguments: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
        greeting.answer(&arguments, format!("{line}\n").as_bytes())
    }

    fn said(reaction: Reaction) -> String {
        let mut replies = Outbox::default();
        reaction.reply(&mut replies);
        String::from_utf8(replies.copy_to_bytes(replies.remaining()).into()).unwrap()
    }

    #[test]
    fn what_clients_begin_with_needs_no_cache_and_everything_else_does() {
        let mut greeting = Greeting::new(&Login::Open);
        assert_eq!(said(ask(&mut greeting, "PING")), "+PONG\r\n");
        assert_eq!(said(ask(&mut greeting, "ping hi")), "$2\r\nhi\r\n");
        assert_eq!(ask(&mut greeting, "QUIT"), Reaction::Part);
        assert_eq!(said(Reaction::Part), "+OK\r\n");
        for line in ["SELECT 3", "CLIENT SETNAME a", "CLIENT SETINFO LIB-NAME b"] {
            assert_eq!(said(ask(&mut greeting, line)), "+OK\r\n", "{line}");
        }
        for line in [
            "GET a",
            "SELECT 16",
            "CLIENT LIST",
            "AUTH a",
            "HELLO 4",
            "HELLO 3 X",
        ] {
            assert_eq!(ask(&mut greeting, line), Reaction::Wake, "{line}");
        }
        assert!(said(ask(&mut greeting, "INFO")).contains("loading:0"));
    }

    #[test]
    fn a_proxy_gets_the_last_of_each_sort_and_the_login_first() {
        let login = Login::password("p");
        let mut greeting = Greeting::new(&login);
        for line in [
            "AUTH p",
            "SELECT 1",
            "SELECT 2",
            "CLIENT SETINFO LIB-NAME a",
            "CLIENT SETINFO LIB-VER 1",
            "HELLO 3 AUTH default p",
            "HELLO 3 SETNAME x",
            "PING",
        ] {
            let reply = said(ask(&mut greeting, line));
            assert!(reply.starts_with(['+', '%']), "{line}");
        }
        let told: Vec<&str> = greeting
            .told()
            .map(|it| std::str::from_utf8(it).unwrap())
            .collect();
        let expected = [
            "HELLO 3 AUTH default p\n",
            "HELLO 3 SETNAME x\n",
            "CLIENT SETINFO LIB-NAME a\n",
            "CLIENT SETINFO LIB-VER 1\n",
            "SELECT 2\n",
        ];
        assert_eq!(told, expected);
    }

    #[test]
    fn session_settings_get_noauth_if_the_cache_requires_a_password() {
        let mut greeting = Greeting::new(&Login::Required);
        assert_eq!(said(ask(&mut greeting, "PING")), "+PONG\r\n");
        for line in ["HELLO 3", "SELECT 1", "CLIENT SETNAME a"] {
            assert_eq!(ask(&mut greeting, line), NOAUTH, "{line}");
        }
        assert_eq!(greeting.told().count(), 0);
        for line in ["AUTH p", "HELLO 3 AUTH ada p", "GET a"] {
            assert_eq!(ask(&mut greeting, line), Reaction::Wake, "{line}");
        }
    }

    #[test]
    fn a_front_with_the_pool_secret_wakes_a_cache_that_has_a_password() {
        let login = Login::password("p");
        assert_eq!(ask(&mut Greeting::new(&login), "IC.PEER"), Reaction::Wake);
    }

    #[test]
    fn who_has_not_proved_who_it_is_wakes_nothing() {
        let login = Login::password("p");
        let mut greeting = Greeting::new(&login);
        for line in ["PING", "GET a", "HELLO 3", "FLUSHALL"] {
            assert_eq!(ask(&mut greeting, line), NOAUTH, "{line}");
        }
        assert_eq!(ask(&mut greeting, "AUTH q"), WRONGPASS);
        assert_eq!(ask(&mut greeting, "HELLO 3 AUTH default q"), WRONGPASS);
        assert_eq!(ask(&mut greeting, "GET a"), NOAUTH);
        let introduction = said(ask(&mut greeting, "HELLO 3 AUTH default p"));
        assert!(introduction.starts_with("%7\r\n"));
        assert_eq!(ask(&mut greeting, "GET a"), Reaction::Wake);
        let mut elsewhere = Greeting::new(&Login::Elsewhere);
        assert_eq!(ask(&mut elsewhere, "AUTH q"), Reaction::Wake);
        assert_eq!(said(ask(&mut elsewhere, "PING")), "+PONG\r\n");
    }
}
