//! Converts a command's syntax line into the argument descriptions of `COMMAND DOCS`.
//!
//! ```text
//! key value [NX | XX] [EX seconds | KEEPTTL]
//! ```
//!
//! `redis-cli` builds its hints from them.

use std::{iter::Peekable, vec::IntoIter};

use redis_protocol::resp2::types::BytesFrame;

use crate::session::reply::bulk;

/// An argument, or a group of arguments.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Argument<'a> {
    form: Form<'a>,
    is_optional: bool,
    /// True if the argument can be repeated.
    is_multiple: bool,
}

#[derive(Clone, Debug, PartialEq)]
enum Form<'a> {
    Named(&'a str),
    /// A literal keyword, and the name of its value if it takes one.
    Token(&'a str, Option<&'a str>),
    OneOf(Vec<Argument<'a>>),
    Block(Vec<Argument<'a>>),
}

/// Parses a syntax line into its arguments.
pub(crate) fn parse(syntax: &str) -> Vec<Argument<'_>> {
    let mut words = Vec::new();
    for word in syntax.split_whitespace() {
        let opened = word.trim_start_matches('[');
        words.extend(std::iter::repeat_n("[", word.len() - opened.len()));
        let name = opened.trim_end_matches(']');
        words.extend((!name.is_empty()).then_some(name));
        words.extend(std::iter::repeat_n("]", opened.len() - name.len()));
    }
    sequence(&mut words.into_iter().peekable())
}

/// Parses words up to the end, or up to and including the bracket that closes the sequence.
fn sequence<'a>(words: &mut Peekable<IntoIter<&'a str>>) -> Vec<Argument<'a>> {
    let (mut alternatives, mut arguments) = (Vec::new(), Vec::new());
    while let Some(word) = words.next().filter(|word| *word != "]") {
        match word {
            "|" => alternatives.push(group(std::mem::take(&mut arguments))),
            "[" => {
                let mut inner = sequence(words);
                // `key value [key value ...]` repeats the arguments before the bracket.
                let is_repeated = inner
                    .pop_if(|last| last.form == Form::Named("..."))
                    .is_some();
                let mut argument = if is_repeated {
                    let first = arguments.len().saturating_sub(inner.len());
                    group(arguments.split_off(first))
                } else {
                    group(inner)
                };
                argument.is_multiple |= is_repeated;
                argument.is_optional |= !is_repeated;
                arguments.push(argument);
            }
            token if token.starts_with(|it: char| it.is_ascii_uppercase()) => {
                let is_name = |next: &&str| next.starts_with(|it: char| it.is_ascii_lowercase());
                arguments.push(Form::Token(token, words.next_if(is_name)).into());
            }
            name => arguments.push(Form::Named(name).into()),
        }
    }
    if alternatives.is_empty() {
        return arguments;
    }
    alternatives.push(group(arguments));
    vec![Form::OneOf(alternatives).into()]
}

fn group(mut arguments: Vec<Argument<'_>>) -> Argument<'_> {
    if arguments.len() == 1 {
        return arguments.remove(0);
    }
    Form::Block(arguments).into()
}

impl<'a> From<Form<'a>> for Argument<'a> {
    fn from(form: Form<'a>) -> Self {
        Self {
            form,
            is_optional: false,
            is_multiple: false,
        }
    }
}

impl Argument<'_> {
    /// Returns the argument's `COMMAND DOCS` fields as alternating names and values.
    pub(crate) fn frame(&self) -> BytesFrame {
        let mut fields = Vec::new();
        let mut put = |name, value| fields.extend([bulk(name), value]);
        match &self.form {
            Form::Named(name) | Form::Token(_, Some(name)) => {
                put("name", bulk(name));
                put("type", bulk(kind(name)));
                put("display_text", bulk(name));
            }
            Form::Token(token, None) => {
                let name = token.to_ascii_lowercase();
                put("name", bulk(&name));
                put("type", bulk("pure-token"));
                put("display_text", bulk(&name));
            }
            Form::OneOf(_) => {
                put("name", bulk("choice"));
                put("type", bulk("oneof"));
            }
            Form::Block(_) => {
                put("name", bulk("block"));
                put("type", bulk("block"));
            }
        }
        if let Form::Token(token, _) = &self.form {
            put("token", bulk(token));
        }
        let flags = [
            (self.is_optional, "optional"),
            (self.is_multiple, "multiple"),
        ];
        let flags = flags.into_iter().filter(|(is_set, _)| *is_set);
        let flags: Vec<_> = flags
            .map(|(_, flag)| BytesFrame::SimpleString(flag.into()))
            .collect();
        if !flags.is_empty() {
            put("flags", BytesFrame::Array(flags));
        }
        if let Form::OneOf(parts) | Form::Block(parts) = &self.form {
            let parts = parts.iter().map(Self::frame);
            put("arguments", BytesFrame::Array(parts.collect()));
        }
        BytesFrame::Array(fields)
    }
}

/// Returns the `COMMAND DOCS` type of the argument called `name`.
fn kind(name: &str) -> &'static str {
    match name {
        "key" | "newkey" | "source" | "destination" | "key1" | "key2" => "key",
        "pattern" => "pattern",
        "unix-time-seconds" | "unix-time-milliseconds" => "unix-time",
        "seconds" | "milliseconds" | "start" | "end" | "offset" | "count" | "index" | "bit"
        | "cursor" | "len" | "timeout" | "numreplicas" => "integer",
        _ => "string",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_repeats_choices_and_nested_options() {
        let arguments =
            parse("key value [key value ...] [NX | EX seconds] [start [end [BYTE | BIT]]]");
        let [pairs, options, range] = &arguments[..] else {
            panic!("{arguments:?}");
        };
        let named = |name| Argument::from(Form::Named(name));
        assert_eq!(pairs.form, Form::Block(vec![named("key"), named("value")]));
        assert!(pairs.is_multiple && !pairs.is_optional);
        let choice = [Form::Token("NX", None), Form::Token("EX", Some("seconds"))];
        assert_eq!(options.form, Form::OneOf(choice.map(Argument::from).into()));
        assert!(options.is_optional);
        let Form::Block(range) = &range.form else {
            panic!("{range:?}");
        };
        assert_eq!((range.len(), range[1].is_optional), (2, true));
        assert!(parse("").is_empty());
    }
}
