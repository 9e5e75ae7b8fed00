//! Lists the unflushed writes of a bucket, and previews what giving one up would do.

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use infinicache_remote::LeaderClient;
use infinicache_wire::{
    give_up::{Plan, QueuedWrite, WriteState},
    write_back::{BacklogReply, BacklogRequest},
};

use crate::{
    directory::batch::with_retries,
    exit::ExitReason,
    human,
    table::{Align, table},
};

/// Returns the unflushed writes whose names start with `prefix`, in the order of their flush.
pub(super) async fn list(leader: &LeaderClient, prefix: &Bytes) -> Result<Vec<QueuedWrite>> {
    let mut writes = Vec::<QueuedWrite>::new();
    loop {
        let after = writes.last().map_or(0, |write| write.sequence);
        let request = async || Ok(leader.backlog(prefix, BacklogRequest::List(after)).await?);
        match with_retries(request).await? {
            BacklogReply::Writes(page) if page.is_empty() => return Ok(writes),
            BacklogReply::Writes(page) => writes.extend(page),
            _ => bail!(no_such_bucket()),
        }
    }
}

/// Formats `writes` as a table.
pub(super) fn describe<'a>(writes: impl IntoIterator<Item = &'a QueuedWrite>) -> String {
    let row = |write: &QueuedWrite| {
        let (state, error) = match &write.state {
            WriteState::Queued => ("queued", ""),
            WriteState::Held => ("held", ""),
            WriteState::Failing(error) => ("failing", error.as_str()),
            WriteState::Lost => ("lost", ""),
        };
        [
            state.to_owned(),
            write.size.map_or("delete", |_| "put").to_owned(),
            write.size.map(human::bytes).unwrap_or_default(),
            write.name.escape_debug().to_string(),
            error.replace(char::is_control, " "),
        ]
    };
    let columns = [
        ("STATE", Align::Left),
        ("WRITE", Align::Left),
        ("SIZE", Align::Right),
        ("KEY", Align::Left),
        ("ERROR", Align::Left),
    ];
    table(columns, &Vec::from_iter(writes.into_iter().map(row)))
}

/// Describes what giving up the write `name`, and the later ones with `prefixes`, would do.
pub(super) fn preview(writes: &[QueuedWrite], name: &str, prefixes: &[String]) -> Result<String> {
    let plan = Plan::new(writes, name, prefixes).with_context(|| {
        ExitReason::Invalid(format!(
            "no unflushed write has the key {name:?}: --list shows the keys"
        ))
    })?;
    // A mistyped prefix would release what it was meant to stop.
    for prefix in prefixes {
        ensure!(
            plan.given_up
                .iter()
                .any(|write| write.name.starts_with(prefix)),
            ExitReason::Invalid(format!(
                "--with {prefix:?}: no later write has this BUCKET/PREFIX"
            ))
        );
    }
    let mut text = format!(
        "This would give up {}:\n{}\n",
        human::count(plan.given_up.len(), "write"),
        describe(plan.given_up.iter().copied())
    );
    if !plan.released.is_empty() {
        text += &format!(
            "It would release {}:\n{}\n\
             Check for commit files, overwrites and deletes, which can destroy the last good checkpoint.\n\
             To give those up too, add --with BUCKET/PREFIX.\n",
            human::count(plan.released.len(), "later write"),
            describe(plan.released.iter().copied())
        );
    }
    let blocker = writes
        .iter()
        .find(|write| matches!(write.state, WriteState::Failing(_) | WriteState::Lost));
    if let Some(blocker) = blocker.filter(|blocker| blocker.sequence < plan.given_up[0].sequence) {
        text += &format!(
            "The earlier write of {:?} would still hold the bucket.\n",
            blocker.name
        );
    }
    let token = plan.token();
    Ok(format!(
        "{text}Nothing has changed. To apply this, repeat the command with --confirm {token}\n"
    ))
}

pub(super) fn no_such_bucket() -> ExitReason {
    ExitReason::Invalid("the cache has no such bucket with write=back".into())
}
