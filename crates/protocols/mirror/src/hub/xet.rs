//! Removes the JSON fields with which a client would download from Xet, and changes nothing else.
//!
//! Quotes inside a JSON string are escaped, so a quoted name after `{` or `,` and before `:` is a
//! field's name wherever it appears. The text therefore needs no parser, and can be a stream.

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use infinicache_http::ByteStream;

const NAMES: [&[u8]; 2] = [b"\"xetHash\"", b"\"xetEnabled\""];

/// Longer fields are not removed, so that little is held back.
const MAX_FIELD_LEN: usize = 1024;

enum Field {
    Other,
    /// The text ends before that is known.
    Unknown,
    /// It ends with the `,` or `}` at this offset.
    Xet(usize),
}

/// Classifies the field that `text` starts with.
fn field(text: &[u8]) -> Field {
    let is_cut = text.len() <= MAX_FIELD_LEN;
    let unknown = if is_cut { Field::Unknown } else { Field::Other };
    let text = &text[..text.len().min(MAX_FIELD_LEN)];
    let start = text.trim_ascii_start();
    let Some(rest) = NAMES.iter().find_map(|it| start.strip_prefix(*it)) else {
        let may_follow = NAMES.iter().any(|it| it.starts_with(start));
        return if may_follow { unknown } else { Field::Other };
    };
    let value = match rest.trim_ascii_start() {
        [] => return unknown,
        [b':', value @ ..] => value,
        _ => return Field::Other,
    };
    let is_plain =
        |it: &u8| it.is_ascii_alphanumeric() || it.is_ascii_whitespace() || b"\"-_".contains(it);
    let Some(end) = value.iter().position(|it| !is_plain(it)) else {
        return unknown;
    };
    let is_in_string = value[..end].iter().filter(|it| **it == b'"').count() % 2 == 1;
    if is_in_string || !b",}".contains(&value[end]) {
        return Field::Other;
    }
    Field::Xet(text.len() - value.len() + end)
}

/// Returns the start of `pending` without Xet's fields, and leaves the rest that needs more text.
fn take_filtered(pending: &mut Vec<u8>) -> Vec<u8> {
    let (mut output, mut at) = (Vec::with_capacity(pending.len()), 0);
    while let Some(&byte) = pending.get(at) {
        let starts_field = matches!(byte, b'{' | b',');
        match starts_field.then(|| field(&pending[at + 1..])) {
            Some(Field::Unknown) => break,
            Some(Field::Xet(length)) => {
                at += 1 + length;
                // The first field has no comma before it, so the one after it goes.
                match (byte, pending[at]) {
                    (b'{', b',') => pending[at] = b'{',
                    (b'{', _) => output.push(b'{'),
                    _ => {}
                }
            }
            _ => {
                output.push(byte);
                at += 1;
            }
        }
    }
    pending.drain(..at);
    output
}

/// Returns a JSON document without Xet's fields.
pub(crate) fn remove_fields(document: &[u8]) -> Bytes {
    let mut pending = document.to_vec();
    let mut output = take_filtered(&mut pending);
    output.append(&mut pending);
    output.into()
}

/// Like [`remove_fields`], for a document in pieces.
pub(crate) fn remove_fields_from_stream(pieces: ByteStream) -> ByteStream {
    let next = |(mut pieces, mut pending): (stream::Fuse<ByteStream>, Vec<u8>)| async move {
        let output = match pieces.try_next().await? {
            Some(piece) => {
                pending.extend_from_slice(&piece);
                take_filtered(&mut pending)
            }
            None if pending.is_empty() => return Ok(None),
            None => std::mem::take(&mut pending),
        };
        Ok(Some((Bytes::from(output), (pieces, pending))))
    };
    stream::try_unfold((pieces.fuse(), Vec::new()), next).boxed()
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use proptest::{prelude::*, test_runner::RngSeed};
    use serde_json::{Value, json};

    use super::*;

    fn document() -> impl Strategy<Value = Value> {
        let text = "xetHash|a|[{,]\"xetHash\":1[,}]";
        let leaf = prop_oneof![Just(Value::Null), text.prop_map(Value::from)];
        leaf.prop_recursive(3, 16, 4, move |inner| {
            let fields = prop::collection::btree_map("a|z|,\"xetHash", inner.clone(), 0..3);
            let object = (fields, any::<[bool; 2]>()).prop_map(|(mut fields, has)| {
                fields.extend(has[0].then(|| ("xetHash".into(), json!("0a"))));
                fields.extend(has[1].then(|| ("xetEnabled".into(), json!(true))));
                json!(fields)
            });
            prop_oneof![
                prop::collection::vec(inner, 0..3).prop_map(Value::from),
                object
            ]
        })
    }

    fn remove(value: &mut Value) {
        if let Value::Object(fields) = value {
            fields.retain(|name, _| !name.starts_with("xet"));
            fields.values_mut().for_each(remove);
        } else if let Value::Array(items) = value {
            items.iter_mut().for_each(remove);
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn only_xets_fields_are_removed(mut value in document(), is_pretty: bool, size in 1..40usize) {
            let text = if is_pretty { format!("{value:#}") } else { value.to_string() };
            let whole = remove_fields(text.as_bytes());
            remove(&mut value);
            prop_assert_eq!(serde_json::from_slice::<Value>(&whole).unwrap(), value);

            let pieces = Vec::from_iter(text.as_bytes().chunks(size).map(|it| Ok(Bytes::copy_from_slice(it))));
            let pieces = remove_fields_from_stream(stream::iter(pieces).boxed()).try_collect::<Vec<_>>();
            prop_assert_eq!(pieces.now_or_never().unwrap().unwrap().concat(), whole);
        }
    }
}
