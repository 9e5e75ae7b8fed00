//! Reads keys that are still in the socket because they are long or numerous.

use infinicache_connection::{Connection, Error, Input, Output};
use infinicache_resp::Command;

use crate::{arguments::MAX_KEY, error_reply::ErrorReply, table::spec::KeyPositions};

/// Reads a command's remaining keys, stopping at the first unread argument that is not a key. A key
/// that is too long is rejected by its declared length, without being buffered.
///
/// # Errors
///
/// The outer error ends the connection. The inner one is the command's reply.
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

/// Reads the next argument of a command as a key.
///
/// # Errors
///
/// The outer error ends the connection. The inner one is the command's reply.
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
