//! Keys that did not come with their command, because they are long or many.

use infinicache_connection::{Connection, Error, Input, Output};
use infinicache_resp::Command;

use crate::{arguments::MAX_KEY, error_reply::ErrorReply, table::spec::KeyPositions};

/// A command with its keys, up to an argument that is none and did not come with it. One that is
/// too long is refused by its length: nothing of it is waited for.
///
/// # Errors
///
/// When the connection cannot go on.
pub(crate) async fn take<R: Input, W: Output>(
    connection: &mut Connection<R, W>,
    keys: KeyPositions,
    mut command: Command,
) -> Result<Result<Command, ErrorReply>, Error> {
    while command.large.is_some() && keys.is_key(command.args.len(), command.count) {
        match take_one(connection, command).await? {
            Ok(taken) => command = taken,
            Err(refused) => return Ok(Err(refused)),
        }
    }
    Ok(Ok(command))
}

/// A command with the key that is to come next.
///
/// # Errors
///
/// As of [`take`].
pub(crate) async fn take_one<R: Input, W: Output>(
    connection: &mut Connection<R, W>,
    command: Command,
) -> Result<Result<Command, ErrorReply>, Error> {
    if command.large.is_some_and(|length| length > MAX_KEY as u64) {
        connection.discard_rest().await?;
        return Ok(Err(ErrorReply::KEY_TOO_LONG));
    }
    let taken = connection.take_large(command).await?;
    Ok(taken.ok_or(ErrorReply::ARGUMENTS_TOO_LONG))
}
