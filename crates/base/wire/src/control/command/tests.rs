//! Tests that commands round-trip, and that invalid ones get specific errors.

use proptest::{collection::vec, option, prelude::*, sample};

use super::*;
use crate::{attributes::tests::attributes, write_options::tests::write_options};

fn writes() -> impl Strategy<Value = WriteId> {
    any::<(u64, u64)>().prop_map(|(epoch, sequence)| WriteId { epoch, sequence })
}

fn keys() -> impl Strategy<Value = Bytes> {
    vec(any::<u8>(), 0..20).prop_map(Bytes::from)
}

fn commands() -> impl Strategy<Value = ControlCommand> {
    let members = vec(any::<u32>().prop_map(MemberId), 0..15);
    let open = (keys(), any::<Option<u64>>(), members, any::<[bool; 2]>());
    let version = any::<(u64, u64)>().prop_map(|(epoch, counter)| Version { epoch, counter });
    let write_options =
        (write_options(), option::of(version)).prop_map(|(write_options, replaces)| WriteOptions {
            previous: false,
            replaces,
            ..write_options
        });
    let listing = (
        keys(),
        option::of(keys()),
        option::of(keys()),
        any::<(usize, bool)>(),
    );
    let listing =
        listing.prop_map(
            |(prefix, after, delimiter, (limit, all_attributes))| ListRequest {
                prefix,
                after,
                delimiter,
                limit,
                all_attributes,
            },
        );
    prop_oneof![
        Just(ControlCommand::Nodes),
        Just(ControlCommand::Link),
        any::<(u64, u16, Vec<u64>)>().prop_map(
            |(worker, slots, origins)| ControlCommand::Transfer(
                WorkerRequest::Offer(crate::transfers::Offer {
                    worker,
                    slots,
                    origins
                })
                .into()
            )
        ),
        (keys(), any::<Vec<Range<u64>>>())
            .prop_map(|(key, ranges)| ControlCommand::Warm { key, ranges }),
        (keys(), any::<u64>().prop_map(BacklogRequest::Admit))
            .prop_map(|(key, request)| ControlCommand::Backlog { key, request }),
        (keys(), any::<(u64, Option<(u64, u64)>)>()).prop_map(|(key, (id, since))| {
            let since = since.map(|(epoch, counter)| Version { epoch, counter });
            let request = BacklogRequest::Hold { id, since };
            ControlCommand::Backlog { key, request }
        }),
        (keys(), any::<(String, Option<Vec<String>>, bool)>()).prop_map(
            |(name, (path, buckets, with_private))| {
                let scope = crate::contents::Scope::Models { path };
                ControlCommand::Cached(
                    name,
                    Box::new(ContentsRequest {
                        scope,
                        buckets,
                        with_private,
                    }),
                )
            }
        ),
        keys().prop_map(|name| {
            ControlCommand::Evict(name, Box::new(crate::contents::Scope::Directory.into()))
        }),
        keys().prop_map(|key| ControlCommand::Revalidate { key }),
        (keys(), any::<u64>()).prop_map(|(key, size)| ControlCommand::Ticket { key, size }),
        any::<(u64, u64, u32, bool)>().prop_map(|(holder, number, count, is_last)| {
            ControlCommand::Lease(Box::new(Renewal {
                holder,
                session: is_last.then(Version::default),
                acknowledged: number,
                reads: vec![key_lease::LeasedReads(holder, 0..number, count)],
                reported_reads: vec![
                    key_lease::LeasedReads(number, 0..holder, count);
                    is_last.into()
                ],
                is_last,
            }))
        }),
        (open, option::of(keys())).prop_map(|((key, size, proposal, [direct, blind]), part_of)| {
            ControlCommand::Open {
                key,
                size,
                proposal,
                direct,
                blind,
                part_of,
            }
        }),
        (keys(), compositions(), option::of(attributes())).prop_map(
            |(key, composition, attributes)| ControlCommand::Compose {
                key,
                composition: Box::new(composition),
                options: WriteOptions::default(),
                attributes,
            }
        ),
        (writes(), any::<u64>())
            .prop_map(|(write, bytes)| ControlCommand::Reserve { write, bytes }),
        (writes(), any::<u8>(), any::<bool>()).prop_map(|(write, index, direct)| {
            ControlCommand::Replace {
                write,
                index,
                direct,
            }
        }),
        (
            writes(),
            any::<u64>(),
            write_options,
            option::of(attributes()),
            option::of((any::<u64>(), keys())),
            any::<bool>()
        )
            .prop_map(
                |(write, size, write_options, attributes, redeems, wants_next)| {
                    ControlCommand::Commit {
                        write,
                        size,
                        write_options,
                        attributes,
                        tickets: TicketOptions {
                            redeems,
                            wants_next,
                        },
                    }
                }
            ),
        (listing.prop_map(Box::new), any::<bool>())
            .prop_map(|(request, cached)| ControlCommand::Keys { request, cached }),
        (keys(), any::<[u64; 2]>()).prop_map(|(key, [epoch, counter])| {
            let version = Version { epoch, counter };
            ControlCommand::Delete { key, version }
        }),
        sample::select(&HiddenDatabase::ALL[..]).prop_map(ControlCommand::Select),
        writes().prop_map(|write| ControlCommand::Abort { write }),
        (keys(), any::<[bool; 2]>()).prop_map(|(key, [direct, peek])| ControlCommand::Locate {
            holder: direct.then_some(u64::MAX),
            wanted: (!peek).then(|| Wanted {
                offsets: Offsets(3, -1),
                database: direct.then_some(2),
                reports: key.len() % 2 == 0
            }),
            key,
            direct,
            peek
        }),
        any::<u64>().prop_map(|lease| ControlCommand::Release { lease }),
        writes().prop_map(|write| ControlCommand::ReleaseWrite { write }),
    ]
}

fn words(line: &str) -> Vec<Bytes> {
    let words = line.split(' ').filter(|word| !word.is_empty());
    words.map(|word| word.to_owned().into()).collect()
}

fn compositions() -> impl Strategy<Value = Composition> {
    let source = || {
        (keys(), any::<[u64; 2]>()).prop_map(|(key, [epoch, counter])| ValueVersion {
            key,
            version: Version { epoch, counter },
        })
    };
    let parts = (keys(), keys(), vec(source(), 0..4));
    prop_oneof![
        parts.prop_map(|(record, prefix, parts)| Composition::Parts {
            record,
            prefix,
            parts
        }),
        source().prop_map(Composition::Copy),
        (source(), any::<[u64; 2]>())
            .prop_map(|(source, [start, end])| Composition::Range(source, start..end)),
    ]
}

proptest! {
    #[test]
    fn commands_round_trip(command in commands()) {
        prop_assert_eq!(ControlCommand::parse(&command.encode()), Ok(command));
    }

    #[test]
    fn encoded_length_matches_arity(command in commands()) {
        let (count, arity) = (command.encode().len() as u64, command.verb().arity());
        match u64::try_from(arity) {
            Ok(exactly) => prop_assert_eq!(count, exactly),
            Err(_) => prop_assert!(count >= arity.unsigned_abs()),
        }
    }

    #[test]
    fn arbitrary_words_never_panic(
        verb in 0..Verb::ALL.len(),
        args in vec(vec(any::<u8>(), 0..10).prop_map(Bytes::from), 0..6),
    ) {
        let name = word(Verb::ALL[verb].name());
        let words: Vec<Bytes> = std::iter::once(name).chain(args).collect();
        let _ = ControlCommand::parse(&words);
    }
}

#[test]
fn documented_examples_parse() {
    for (line, command) in [
        ("ic.nodes", ControlCommand::Nodes),
        (
            "IC.OPEN k ?",
            ControlCommand::Open {
                key: word("k"),
                size: None,
                proposal: Vec::new(),
                direct: false,
                blind: false,
                part_of: None,
            },
        ),
        (
            "IC.OPEN k 7 3,1 DIRECT BLIND",
            ControlCommand::Open {
                key: word("k"),
                size: Some(7),
                proposal: vec![MemberId(3), MemberId(1)],
                direct: true,
                blind: true,
                part_of: None,
            },
        ),
        (
            "IC.OPEN k ? - BLIND",
            ControlCommand::Open {
                key: word("k"),
                size: None,
                proposal: Vec::new(),
                direct: false,
                blind: true,
                part_of: None,
            },
        ),
    ] {
        assert_eq!(
            ControlCommand::parse(&words(line)).as_ref(),
            Ok(&command),
            "{line}"
        );
    }
}

#[test]
fn invalid_commands_give_specific_errors() {
    for (line, error) in [
        ("", CommandError::Unknown),
        ("IC.NOTHING", CommandError::Unknown),
        ("IC.NODES now", CommandError::Arity),
        ("IC.RESERVE 1-1", CommandError::Arity),
        ("IC.RESERVE 1-1 1 1", CommandError::Arity),
        ("IC.RELEASE 1-", CommandError::NOT_AN_INTEGER),
        ("IC.ABORT 1", CommandError::InvalidWriteId),
        ("IC.OPEN k ? 4294967296", CommandError::NOT_AN_INTEGER),
        ("IC.OPEN k ? - BLIND DIRECT", CommandError::SYNTAX),
        ("IC.REPLACE 1-1 256", CommandError::NOT_AN_INTEGER),
        ("IC.REPLACE 1-1 1 BLIND", CommandError::SYNTAX),
        ("IC.LOCATE k DIRECT DIRECT", CommandError::SYNTAX),
        ("IC.KEYS p 1 AFTER", CommandError::SYNTAX),
        ("IC.KEYS p -1", CommandError::NOT_AN_INTEGER),
        ("IC.SELECT 16", CommandError::SYNTAX),
        (
            "IC.COMMIT 1-1 1 ATTRIBUTES x",
            AttributesError::Malformed.into(),
        ),
        ("IC.COMMIT 1-1 1 GET", CommandError::SYNTAX),
        ("IC.COMMIT 1-1 1 REPLACES", CommandError::SYNTAX),
        ("IC.COMMIT 1-1 1 REPLACES XX", CommandError::SYNTAX),
        ("IC.COMMIT 1-1 1 PX 0", WriteOptionsError::ExpireTime.into()),
    ] {
        assert_eq!(ControlCommand::parse(&words(line)), Err(error), "{line}");
    }
}
