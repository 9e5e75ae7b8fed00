//! Encodes and parses the `IC.*` commands.

use std::ops::Range;

use bytes::Bytes;
use serde::{Serialize, de::DeserializeOwned};

use super::verb::Verb;
use crate::{
    attributes::{Attributes, AttributesError},
    compose::{Composition, ValueVersion},
    contents::ContentsRequest,
    hidden_database::HiddenDatabase,
    id::{MemberId, Version, WriteId},
    key_lease::{self, Renewal},
    listing::ListRequest,
    pages::{FetchRequest, FindPage, Offsets, Wanted},
    transfers::requests::{WorkerRequest, encode_ranges, parse_ranges},
    write_back::BacklogRequest,
    write_options::{WriteOptions, WriteOptionsError},
};

/// A smart client command. See the [parent module](super) for the protocol.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ControlCommand {
    /// `IC.NODES`: describes the pool.
    Nodes,
    /// `IC.OPEN`: begins a write.
    Open {
        /// The key to write.
        key: Bytes,
        /// The size of the value, if known.
        size: Option<u64>,
        /// The proposed member for each chunk, by chunk index. Empty for no proposal.
        proposal: Vec<MemberId>,
        /// True to request direct routes to the members.
        direct: bool,
        /// True if the previous value may be removed before the new one is committed.
        blind: bool,
        /// The key of the object, if the value is a part of a multipart upload.
        part_of: Option<Bytes>,
    },
    /// `IC.RESERVE`: reserves space for a write.
    Reserve {
        /// The open write.
        write: WriteId,
        /// Total bytes of the value to reserve space for.
        bytes: u64,
    },
    /// `IC.REPLACE`: moves a chunk of a write to another member.
    Replace {
        /// The open write.
        write: WriteId,
        /// The chunk index.
        index: u8,
        /// True to request a direct route to the new member.
        direct: bool,
    },
    /// `IC.COMMIT`: makes a write the value of its key.
    Commit {
        /// The open write.
        write: WriteId,
        /// The size of the value.
        size: u64,
        /// The write options. Returning the previous value is not supported.
        write_options: WriteOptions,
        /// The attributes to store with the value.
        attributes: Option<Attributes>,
        /// The use of [tickets](crate::ticket).
        tickets: TicketOptions,
    },
    /// `IC.TICKET`: the request of a 0.4.0 front for a [ticket](crate::ticket). It gets none.
    Ticket {
        /// The key of that value.
        key: Bytes,
        /// The size of that value.
        size: u64,
    },
    /// `IC.COMPOSE`: makes a value of bytes that the cache already has.
    Compose {
        /// The key to write.
        key: Bytes,
        /// The bytes of the value.
        composition: Box<Composition>,
        /// The write options. Returning the previous value is not supported.
        options: WriteOptions,
        /// The attributes to store with the value.
        attributes: Option<Attributes>,
    },
    /// `IC.ABORT`: aborts a write.
    Abort {
        /// The open write.
        write: WriteId,
    },
    /// `IC.LOCATE`: returns the location of a value.
    Locate {
        /// The key to look up.
        key: Bytes,
        /// True to request direct routes to the members.
        direct: bool,
        /// True if only the metadata is needed, and the value will not be read.
        peek: bool,
        /// Set if the caller can read the value page by page.
        wanted: Option<Wanted>,
        /// The caller's ID, if it wants a [key lease](key_lease).
        holder: Option<u64>,
    },
    /// `IC.LEASE`: renews the session of a holder of key leases.
    Lease(Box<Renewal>),
    /// `IC.TRANSFER`: asks for bulk transfers, or reports on one.
    Transfer(Box<WorkerRequest>),
    /// `IC.WARM`: fetches the missing pages of an origin's object in the background.
    Warm {
        /// The key.
        key: Bytes,
        /// The bytes that will be read. Without any, the command only reports the progress.
        ranges: Vec<Range<u64>>,
    },
    /// `IC.PAGE`: returns the location of a page.
    Page {
        /// The key of the page's object.
        key: Bytes,
        /// The page.
        request: Box<FindPage>,
    },
    /// `IC.FETCH`: leases a missing page, or uses such a lease.
    Fetch {
        /// The key of the page's object.
        key: Bytes,
        /// The operation.
        request: Box<FetchRequest>,
    },
    /// `IC.REVALIDATE`: expires the cached version of a key unless its origin confirms it.
    Revalidate {
        /// The key.
        key: Bytes,
    },
    /// `IC.BACKLOG`: asks about or changes the backlog of a write-back bucket.
    Backlog {
        /// A key or prefix in the bucket.
        key: Bytes,
        /// The operation.
        request: BacklogRequest,
    },
    /// `IC.LIST`: lists the objects of an origin, as they will be after the unflushed writes.
    List {
        /// The start of their keys.
        prefix: Bytes,
    },
    /// `IC.KEYS`: returns a page of keys in byte order.
    Keys {
        /// The page.
        request: Box<ListRequest>,
        /// True to list the keys in the cache, even if their prefix has an origin.
        cached: bool,
    },
    /// `IC.CACHED`: describes what is cached of a name.
    Cached(Bytes, Box<ContentsRequest>),
    /// `IC.EVICT`: drops what can be fetched again of a name.
    Evict(Bytes, Box<ContentsRequest>),
    /// `IC.SELECT`: makes the connection use a hidden database until it closes.
    Select(HiddenDatabase),
    /// `IC.DELETE`: deletes a key if it has a given version.
    Delete {
        /// The key to delete.
        key: Bytes,
        /// The version that it must have.
        version: Version,
    },
    /// `IC.RELEASE`: ends the read that `IC.LOCATE` began.
    Release {
        /// The lease that `IC.LOCATE` granted.
        lease: u64,
    },
    /// `IC.RELEASE` in its deprecated form, which names the write that was located.
    ReleaseWrite {
        /// The located write. The connection's own lease on it is released, or else the oldest one.
        write: WriteId,
    },
    /// `IC.LINK`: switches the connection to the frame protocol.
    Link,
}

/// The options of `IC.COMMIT` that concern tickets.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TicketOptions {
    /// The secret of the write's ticket and the value's key, if the write is not open yet.
    pub redeems: Option<(u64, Bytes)>,
    /// True to ask for a ticket for a similar value.
    pub wants_next: bool,
}

/// An error from parsing an `IC.*` command.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CommandError {
    /// The command name is unknown.
    #[error("unknown command")]
    Unknown,
    /// The number of arguments is wrong.
    #[error("wrong number of arguments")]
    Arity,
    /// The write ID is invalid.
    #[error("invalid write ID")]
    InvalidWriteId,
    /// An option is unknown or misplaced, or the write options of a commit are invalid.
    #[error(transparent)]
    Options(#[from] WriteOptionsError),
    /// The attributes of a commit are invalid.
    #[error(transparent)]
    Attributes(#[from] AttributesError),
}

impl CommandError {
    const SYNTAX: Self = Self::Options(WriteOptionsError::Syntax);
    const NOT_AN_INTEGER: Self = Self::Options(WriteOptionsError::NotAnInteger);
}

impl ControlCommand {
    /// Returns the command's verb.
    pub fn verb(&self) -> Verb {
        match self {
            Self::Nodes => Verb::Nodes,
            Self::Open { .. } => Verb::Open,
            Self::Reserve { .. } => Verb::Reserve,
            Self::Replace { .. } => Verb::Replace,
            Self::Commit { .. } => Verb::Commit,
            Self::Ticket { .. } => Verb::Ticket,
            Self::Compose { .. } => Verb::Compose,
            Self::Abort { .. } => Verb::Abort,
            Self::Locate { .. } => Verb::Locate,
            Self::Lease(_) => Verb::Lease,
            Self::Page { .. } => Verb::Page,
            Self::Fetch { .. } => Verb::Fetch,
            Self::Revalidate { .. } => Verb::Revalidate,
            Self::List { .. } => Verb::List,
            Self::Keys { .. } => Verb::Keys,
            Self::Select(_) => Verb::Select,
            Self::Delete { .. } => Verb::Delete,
            Self::Release { .. } | Self::ReleaseWrite { .. } => Verb::Release,
            Self::Link => Verb::Link,
            Self::Backlog { .. } => Verb::Backlog,
            Self::Transfer(_) => Verb::Transfer,
            Self::Warm { .. } => Verb::Warm,
            Self::Cached(..) => Verb::Cached,
            Self::Evict(..) => Verb::Evict,
        }
    }

    /// Returns the command's arguments, starting with its name.
    pub fn encode(&self) -> Vec<Bytes> {
        let mut words = vec![word(self.verb().name())];
        match self {
            Self::Nodes | Self::Link => {}
            Self::Open {
                key,
                size,
                proposal,
                direct,
                blind,
                part_of,
            } => {
                words.extend([key.clone(), size.map_or(word("?"), text)]);
                let members: Vec<String> = proposal.iter().map(MemberId::to_string).collect();
                if !members.is_empty() {
                    words.push(members.join(",").into());
                } else if *direct || *blind || part_of.is_some() {
                    words.push(word("-"));
                }
                words.extend(direct.then(|| word(DIRECT)));
                words.extend(blind.then(|| word(BLIND)));
                words.extend(part_of.iter().flat_map(|it| [word(PART), it.clone()]));
            }
            Self::Ticket { key, size } => words.extend([key.clone(), text(size)]),
            Self::Reserve { write, bytes } => words.extend([text(write), text(bytes)]),
            Self::Replace {
                write,
                index,
                direct,
            } => {
                words.extend([text(write), text(index)]);
                words.extend(direct.then(|| word(DIRECT)));
            }
            Self::Commit {
                write,
                size,
                write_options,
                attributes,
                tickets,
            } => {
                words.extend([text(write), text(size)]);
                if let Some((secret, key)) = &tickets.redeems {
                    words.extend([word(TICKET), text(secret), key.clone()]);
                }
                words.extend(tickets.wants_next.then(|| word(NEXT)));
                put_commit_options(&mut words, write_options, attributes.as_ref());
            }
            Self::Compose {
                key,
                composition,
                options,
                attributes,
            } => {
                words.push(key.clone());
                put_composition(&mut words, composition);
                put_commit_options(&mut words, options, attributes.as_ref());
            }
            Self::Abort { write } | Self::ReleaseWrite { write } => words.push(text(write)),
            Self::Locate {
                key,
                direct,
                peek,
                wanted,
                holder,
            } => {
                words.push(key.clone());
                words.extend(direct.then(|| word(DIRECT)));
                words.extend(peek.then(|| word(PEEK)));
                if let Some(Wanted {
                    offsets,
                    database,
                    reports,
                }) = wanted
                {
                    let Offsets(first, last) = offsets;
                    words.extend([word(RANGE), text(first), text(last)]);
                    words.extend(database.iter().flat_map(|it| [word(DB), text(it)]));
                    words.extend(reports.then(|| word(REPORT)));
                }
                words.extend(
                    holder
                        .iter()
                        .flat_map(|it| [word(key_lease::OPTION), text(it)]),
                );
            }
            Self::Lease(renewal) => words.push(json(renewal)),
            Self::Transfer(request) => words.push(json(request)),
            Self::Warm { key, ranges } => {
                words.extend([key.clone(), encode_ranges(ranges).into()]);
            }
            Self::Page { key, request } => words.extend([key.clone(), json(request)]),
            Self::Fetch { key, request } => words.extend([key.clone(), json(request)]),
            Self::Backlog { key, request } => words.extend([key.clone(), json(request)]),
            Self::Cached(name, request) | Self::Evict(name, request) => {
                words.extend([name.clone(), json(request)]);
            }
            Self::Revalidate { key } => words.push(key.clone()),
            Self::List { prefix } => words.push(prefix.clone()),
            Self::Keys { request, cached } => {
                words.extend([request.prefix.clone(), text(request.limit)]);
                for (name, value) in [(AFTER, &request.after), (DELIMITER, &request.delimiter)] {
                    words.extend(value.iter().flat_map(|it| [word(name), it.clone()]));
                }
                words.extend(request.all_attributes.then(|| word(ALL)));
                words.extend(cached.then(|| word(CACHED)));
            }
            Self::Select(database) => words.push(word(database.name())),
            Self::Delete { key, version } => words.extend([key.clone(), text(version)]),
            Self::Release { lease } => words.push(text(lease)),
        }
        words
    }

    /// Parses a command from its arguments, starting with its name.
    ///
    /// # Errors
    ///
    /// Returns [`CommandError`] if the command is invalid.
    pub fn parse(words: &[Bytes]) -> Result<Self, CommandError> {
        let (name, args) = words.split_first().ok_or(CommandError::Unknown)?;
        let (command, options) = match (Verb::named(name).ok_or(CommandError::Unknown)?, args) {
            (Verb::Nodes, rest) => (Self::Nodes, rest),
            (Verb::Open, [key, size, rest @ ..]) => {
                let (proposal, mut rest) = match rest {
                    [members, rest @ ..] => (proposed(members)?, rest),
                    [] => (Vec::new(), rest),
                };
                let open = Self::Open {
                    key: key.clone(),
                    size: match &size[..] {
                        b"?" => None,
                        size => Some(number(size)?),
                    },
                    proposal,
                    direct: take(&mut rest, DIRECT),
                    blind: take(&mut rest, BLIND),
                    part_of: take_value(&mut rest, PART)?,
                };
                (open, rest)
            }
            (Verb::Reserve, [write, bytes, rest @ ..]) => {
                let (write, bytes) = (write_id(write)?, number(bytes)?);
                (Self::Reserve { write, bytes }, rest)
            }
            (Verb::Replace, [write, index, rest @ ..]) => {
                let mut rest = rest;
                let replace = Self::Replace {
                    index: number(index)?,
                    write: write_id(write)?,
                    direct: take(&mut rest, DIRECT),
                };
                (replace, rest)
            }
            (Verb::Commit, [write, size, options @ ..]) => {
                let mut options = options;
                let tickets = ticket_options(&mut options)?;
                let (write_options, attributes) = commit_options(options)?;
                let (write, size) = (write_id(write)?, number(size)?);
                let commit = Self::Commit {
                    write,
                    size,
                    write_options,
                    attributes,
                    tickets,
                };
                (commit, &[][..])
            }
            (Verb::Ticket, [key, size, rest @ ..]) => {
                let key = key.clone();
                let size = number(size)?;
                (Self::Ticket { key, size }, rest)
            }
            (Verb::Compose, [key, rest @ ..]) => {
                let mut rest = rest;
                let composition = Box::new(composition(&mut rest)?);
                let (options, attributes) = commit_options(rest)?;
                let compose = Self::Compose {
                    key: key.clone(),
                    composition,
                    options,
                    attributes,
                };
                (compose, &[][..])
            }
            (Verb::Abort, [write, rest @ ..]) => {
                let write = write_id(write)?;
                (Self::Abort { write }, rest)
            }
            (Verb::Locate, [key, rest @ ..]) => {
                let mut rest = rest;
                let locate = Self::Locate {
                    key: key.clone(),
                    direct: take(&mut rest, DIRECT),
                    peek: take(&mut rest, PEEK),
                    wanted: wanted(&mut rest)?,
                    holder: take(&mut rest, key_lease::OPTION)
                        .then(|| next_number(&mut rest))
                        .transpose()?,
                };
                (locate, rest)
            }
            (Verb::Lease, [renewal, rest @ ..]) => {
                let renewal: Box<Renewal> = document(renewal)?;
                if renewal.reads.len() + renewal.reported_reads.len() > key_lease::MAX_REPORTS {
                    return Err(CommandError::SYNTAX);
                }
                (Self::Lease(renewal), rest)
            }
            (Verb::Transfer, [request, rest @ ..]) => (Self::Transfer(document(request)?), rest),
            (Verb::Warm, [key, ranges, rest @ ..]) => {
                let key = key.clone();
                let ranges = parse_ranges(ranges).ok_or(CommandError::SYNTAX)?;
                (Self::Warm { key, ranges }, rest)
            }
            (Verb::Page, [key, request, rest @ ..]) => {
                let (key, request) = (key.clone(), document(request)?);
                (Self::Page { key, request }, rest)
            }
            (Verb::Fetch, [key, request, rest @ ..]) => {
                let (key, request) = (key.clone(), document(request)?);
                (Self::Fetch { key, request }, rest)
            }
            (Verb::Backlog, [key, request, rest @ ..]) => {
                let key = key.clone();
                let request = document(request)?;
                (Self::Backlog { key, request }, rest)
            }
            (Verb::Cached, [name, request, rest @ ..]) => {
                (Self::Cached(name.clone(), document(request)?), rest)
            }
            (Verb::Evict, [name, request, rest @ ..]) => {
                (Self::Evict(name.clone(), document(request)?), rest)
            }
            (Verb::Release, [id, rest @ ..]) => match write_id(id) {
                Ok(write) => (Self::ReleaseWrite { write }, rest),
                Err(_) => (Self::Release { lease: number(id)? }, rest),
            },
            (Verb::Revalidate, [key, rest @ ..]) => (Self::Revalidate { key: key.clone() }, rest),
            (Verb::List, [prefix, rest @ ..]) => (
                Self::List {
                    prefix: prefix.clone(),
                },
                rest,
            ),
            (Verb::Keys, [prefix, limit, rest @ ..]) => {
                let mut rest = rest;
                let request = ListRequest {
                    prefix: prefix.clone(),
                    limit: number(limit)?,
                    after: take_value(&mut rest, AFTER)?,
                    delimiter: take_value(&mut rest, DELIMITER)?,
                    all_attributes: take(&mut rest, ALL),
                };
                let (request, cached) = (Box::new(request), take(&mut rest, CACHED));
                (Self::Keys { request, cached }, rest)
            }
            (Verb::Select, [name, rest @ ..]) => {
                let database = HiddenDatabase::named(name).ok_or(CommandError::SYNTAX)?;
                (Self::Select(database), rest)
            }
            (Verb::Delete, [key, version, rest @ ..]) => {
                let (key, version) = (key.clone(), parsed(version).ok_or(CommandError::SYNTAX)?);
                (Self::Delete { key, version }, rest)
            }
            (Verb::Link, rest) => (Self::Link, rest),
            _ => return Err(CommandError::Arity),
        };
        match options {
            [] => Ok(command),
            // A command with a fixed arity takes no options, so this is an extra argument.
            _ if command.verb().arity() > 0 => Err(CommandError::Arity),
            _ => Err(CommandError::SYNTAX),
        }
    }
}

const DIRECT: &str = "DIRECT";
const BLIND: &str = "BLIND";
const PART: &str = "PART";
const PARTS: &str = "PARTS";
const COPY: &str = "COPY";
const PEEK: &str = "PEEK";
const RANGE: &str = "RANGE";
const DB: &str = "DB";
const REPORT: &str = "REPORT";
const REPLACES: &str = "REPLACES";
const ATTRIBUTES: &str = "ATTRIBUTES";
const TICKET: &str = "TICKET";
const NEXT: &str = "NEXT";
const AFTER: &str = "AFTER";
const DELIMITER: &str = "DELIMITER";
const ALL: &str = "ALL";
const CACHED: &str = "CACHED";

fn word(word: &'static str) -> Bytes {
    Bytes::from_static(word.as_bytes())
}

fn text(value: impl ToString) -> Bytes {
    value.to_string().into()
}

fn json(request: &impl Serialize) -> Bytes {
    crate::json::to_bytes(request).into()
}

fn document<T: DeserializeOwned>(json: &[u8]) -> Result<T, CommandError> {
    serde_json::from_slice(json).map_err(|_| CommandError::SYNTAX)
}

fn put_commit_options(
    words: &mut Vec<Bytes>,
    options: &WriteOptions,
    attributes: Option<&Attributes>,
) {
    if let Some(version) = &options.replaces {
        words.extend([word(REPLACES), text(version)]);
    }
    if let Some(attributes) = attributes {
        words.extend([word(ATTRIBUTES), attributes.as_bytes().to_vec().into()]);
    }
    words.extend(options.options());
}

fn commit_options(mut words: &[Bytes]) -> Result<(WriteOptions, Option<Attributes>), CommandError> {
    let replaces = take(&mut words, REPLACES).then(|| version(&mut words));
    let replaces = replaces.transpose()?;
    let attributes = take_value(&mut words, ATTRIBUTES)?;
    let attributes = attributes.map(|it| Attributes::decode(&it)).transpose()?;
    let options = WriteOptions {
        replaces,
        ..WriteOptions::parse(words)?
    };
    if options.previous {
        return Err(CommandError::SYNTAX);
    }
    Ok((options, attributes))
}

fn put_composition(words: &mut Vec<Bytes>, composition: &Composition) {
    let source = |it: &ValueVersion| [it.key.clone(), text(it.version)];
    match composition {
        Composition::Parts {
            record,
            prefix,
            parts,
        } => {
            words.extend([
                word(PARTS),
                record.clone(),
                prefix.clone(),
                text(parts.len()),
            ]);
            words.extend(parts.iter().flat_map(source));
        }
        Composition::Copy(value) => {
            words.push(word(COPY));
            words.extend(source(value));
        }
        Composition::Range(value, range) => {
            words.push(word(RANGE));
            words.extend(source(value));
            words.extend([text(range.start), text(range.end)]);
        }
    }
}

/// Consumes and parses the sources of `IC.COMPOSE`.
fn composition(words: &mut &[Bytes]) -> Result<Composition, CommandError> {
    let key = |words: &mut &[Bytes]| words.split_off_first().cloned().ok_or(CommandError::SYNTAX);
    let source = |words: &mut &[Bytes]| {
        Ok::<_, CommandError>(ValueVersion {
            key: key(words)?,
            version: version(words)?,
        })
    };
    if take(words, PARTS) {
        let (record, prefix) = (key(words)?, key(words)?);
        let parts = (0..next_number::<u32>(words)?).map(|_| source(words));
        Ok(Composition::Parts {
            record,
            prefix,
            parts: parts.collect::<Result<_, _>>()?,
        })
    } else if take(words, COPY) {
        source(words).map(Composition::Copy)
    } else if take(words, RANGE) {
        let value = source(words)?;
        Ok(Composition::Range(
            value,
            next_number(words)?..next_number(words)?,
        ))
    } else {
        Err(CommandError::SYNTAX)
    }
}

/// Consumes and parses the options `TICKET` and `NEXT`.
fn ticket_options(options: &mut &[Bytes]) -> Result<TicketOptions, CommandError> {
    let mut redeems = None;
    if take(options, TICKET) {
        let secret = next_number(options)?;
        let key = options.split_off_first().ok_or(CommandError::SYNTAX)?;
        redeems = Some((secret, key.clone()));
    }
    Ok(TicketOptions {
        redeems,
        wants_next: take(options, NEXT),
    })
}

/// Consumes and parses the `RANGE` option, if it is next.
fn wanted(options: &mut &[Bytes]) -> Result<Option<Wanted>, CommandError> {
    if !take(options, RANGE) {
        return Ok(None);
    }
    let offsets = Offsets(next_number(options)?, next_number(options)?);
    let database = take(options, DB).then(|| next_number(options));
    let database = database.transpose()?;
    let reports = take(options, REPORT);
    Ok(Some(Wanted {
        offsets,
        database,
        reports,
    }))
}

fn next_number<N: std::str::FromStr>(options: &mut &[Bytes]) -> Result<N, CommandError> {
    let first = options.split_off_first().ok_or(CommandError::SYNTAX)?;
    number(first)
}

/// Consumes `option` if it is next, and returns whether it was.
fn take(options: &mut &[Bytes], option: &str) -> bool {
    match *options {
        [first, rest @ ..] if first.eq_ignore_ascii_case(option.as_bytes()) => {
            *options = rest;
            true
        }
        _ => false,
    }
}

/// Consumes `option` and its argument if it is next, and returns the argument.
fn take_value(options: &mut &[Bytes], option: &str) -> Result<Option<Bytes>, CommandError> {
    if !take(options, option) {
        return Ok(None);
    }
    let value = options.split_off_first().ok_or(CommandError::SYNTAX)?;
    Ok(Some(value.clone()))
}

fn proposed(members: &[u8]) -> Result<Vec<MemberId>, CommandError> {
    match members {
        b"-" => Ok(Vec::new()),
        members => members
            .split(|&byte| byte == b',')
            .map(|member| number(member).map(MemberId))
            .collect(),
    }
}

/// Consumes and parses a version.
fn version(options: &mut &[Bytes]) -> Result<Version, CommandError> {
    let version = options.split_off_first().ok_or(CommandError::SYNTAX)?;
    parsed(version).ok_or(CommandError::SYNTAX)
}

fn write_id(arg: &[u8]) -> Result<WriteId, CommandError> {
    parsed(arg).ok_or(CommandError::InvalidWriteId)
}

fn number<N: std::str::FromStr>(arg: &[u8]) -> Result<N, CommandError> {
    parsed(arg).ok_or(CommandError::NOT_AN_INTEGER)
}

fn parsed<T: std::str::FromStr>(arg: &[u8]) -> Option<T> {
    str::from_utf8(arg).ok()?.parse().ok()
}

#[cfg(test)]
mod tests;
