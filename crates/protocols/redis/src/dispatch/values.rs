//! The commands that need nothing but the store.

use bytes::Bytes;

use super::outcome::{Done, Outcome};
use crate::{
    commands::{
        bits,
        bits::{bitfield, bitop},
        keys::{
            dbsize, del, dump, exists, expire, flush, key_type, object, persist, rename, scan, ttl,
        },
        strings::{comparison, digest, edit, getdel, increment, lcs, mget, mset, strlen},
    },
    error_reply::ErrorReply,
    session::reply::Reply,
    store::Store,
    table::spec::{Spec, ValueVerb},
};

/// Runs a command whose arguments are all here.
///
/// What only reads a value, or only sets one, the [pipeline](super::pipeline) runs itself.
pub(crate) async fn run<S: Store>(
    store: &S,
    spec: &Spec,
    verb: ValueVerb,
    args: &[Bytes],
) -> Outcome<S> {
    match answer(store, spec, verb, args).await {
        Ok(outcome) => outcome,
        Err(refused) => Outcome::Done(Done::refused(refused, None)),
    }
}

async fn answer<S: Store>(
    store: &S,
    spec: &Spec,
    verb: ValueVerb,
    args: &[Bytes],
) -> Result<Outcome<S>, ErrorReply> {
    let frame = match verb {
        ValueVerb::AllKeys => scan::keys(store, args).await?,
        ValueVerb::Append => edit::append(store, args).await?,
        ValueVerb::BitCount => bits::count(store, args).await?,
        ValueVerb::BitField => bitfield::run(store, args).await?,
        ValueVerb::BitFieldReadOnly => bitfield::run_read_only(store, args).await?,
        ValueVerb::BitOp => bitop::run(store, args).await?,
        ValueVerb::BitPos => bits::position(store, args).await?,
        ValueVerb::Copy => rename::copy(store, args).await?,
        ValueVerb::DbSize => dbsize::run(store).await?,
        ValueVerb::Del => del::run(store, args).await?,
        ValueVerb::DelEx => comparison::delete(store, spec.name, args).await?,
        ValueVerb::DelIfEq => comparison::delete_if_equal(store, args).await?,
        ValueVerb::Digest => digest::run(store, args).await?,
        ValueVerb::Dump => dump::dump(store, args).await?,
        ValueVerb::Exists => exists::run(store, args).await?,
        ValueVerb::Expire(unit, since) => expire::run(store, spec.name, unit, since, args).await?,
        ValueVerb::ExpireTime(unit) => ttl::expire_time(store, unit, args).await?,
        ValueVerb::Flush(scope) => flush::run(store, scope, args).await?,
        ValueVerb::Get | ValueVerb::GetRange | ValueVerb::Set(_) => {
            unreachable!("the pipeline runs these")
        }
        ValueVerb::GetBit => bits::get(store, args).await?,
        ValueVerb::GetDel => return getdel::get_and_delete(store, args).await,
        ValueVerb::GetEx => return getdel::get_and_expire(store, spec.name, args).await,
        ValueVerb::Add(step) => increment::run(store, step, args).await?,
        ValueVerb::AddFloat => increment::run_float(store, args).await?,
        ValueVerb::Lcs => return Ok(done(lcs::run(store, args).await?)),
        ValueVerb::MGet => return mget::run(store, args).await,
        ValueVerb::MSet(form) => mset::run(store, spec.name, form, args).await?,
        ValueVerb::Move => rename::move_to(store, args).await?,
        ValueVerb::Object => object::run(store, args).await?,
        ValueVerb::Persist => persist::run(store, args).await?,
        ValueVerb::RandomKey => scan::random(store).await?,
        ValueVerb::Rename(overwrite) => rename::rename(store, overwrite, args).await?,
        ValueVerb::Restore => dump::restore(store, args).await?,
        ValueVerb::Scan => scan::scan(store, args).await?,
        ValueVerb::SetBit => bits::set(store, args).await?,
        ValueVerb::SetRange => edit::set_range(store, args).await?,
        ValueVerb::StrLen => strlen::run(store, args).await?,
        ValueVerb::Touch => exists::touch(store, args).await?,
        ValueVerb::Ttl(unit) => ttl::run(store, unit, args).await?,
        ValueVerb::Type => key_type::run(store, args).await?,
    };
    Ok(done(frame.into()))
}

fn done<S: Store>(reply: Reply) -> Outcome<S> {
    Outcome::Done(Done::answered(Ok(reply)))
}
