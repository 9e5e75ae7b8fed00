//! How commands use their keys, as `COMMAND GETKEYSANDFLAGS` tells it.
//!
//! `RO`: the value stays; `RW`: it is changed; `OW`: it is overwritten, whatever it was; `RM`: it is
//! removed. What follows tells whether the command returns or copies its bytes (`access`), and what it
//! does.

use bytes::Bytes;

use super::spec::{
    MSetForm, Overwrite, SetForm, Spec,
    ValueVerb::{self, *},
    Verb,
};

const READ: &str = "RO access";
const LOOK: &str = "RO";
const CHANGE: &str = "RW access update";
const REPLACE: &str = "OW update";
const INSERT: &str = "OW insert";
const TAKE: &str = "RW access delete";
const REMOVE: &str = "RM delete";

/// How a call uses its first key, and the others.
pub(crate) fn of(spec: &Spec, args: &[Bytes]) -> [&'static str; 2] {
    match spec.verb {
        Verb::Values(verb) => of_values(verb, args),
        Verb::Eval(form) if !form.is_read_only => [CHANGE; 2],
        Verb::Eval(_) => [READ; 2],
        _ => [LOOK; 2],
    }
}

fn of_values(verb: ValueVerb, args: &[Bytes]) -> [&'static str; 2] {
    let has = |option: &[u8]| args[2..].iter().any(|arg| arg.eq_ignore_ascii_case(option));
    match verb {
        BitOp => [REPLACE, READ],
        Copy => [READ, REPLACE],
        Rename(Overwrite::Always) => [TAKE, REPLACE],
        Rename(Overwrite::Never) => [TAKE, INSERT],
        BitField if !has(b"SET") && !has(b"INCRBY") => [READ; 2],
        Set(SetForm::Options) if !has(b"GET") => [REPLACE; 2],
        Set(SetForm::Timed(_)) | MSet(MSetForm::Always | MSetForm::Options) | Restore => {
            [REPLACE; 2]
        }
        Set(SetForm::IfAbsent) | MSet(MSetForm::IfAbsent) => [INSERT; 2],
        Add(_) | AddFloat | BitField | GetEx | Move | Set(_) | SetBit => [CHANGE; 2],
        Append => ["RW insert"; 2],
        Expire(..) | Persist | SetRange => ["RW update"; 2],
        Del | DelEx | DelIfEq => [REMOVE; 2],
        GetDel => [TAKE; 2],
        Exists | Object | StrLen | Touch | Type => [LOOK; 2],
        _ => [READ; 2],
    }
}
