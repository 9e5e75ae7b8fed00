//! Reads and changes the [list of pins](infinicache_wire::pins).

use std::time::Duration;

use bytes::Bytes;
use infinicache_engine::{CommitOutcome, Condition, Error, ReadRetry, WriteOptions};
use infinicache_host::{boxed, clock};
use infinicache_wire::{
    HiddenDatabase, Version,
    hidden_database::PINS_KEY,
    pins::{MAX_LIST_BYTES, MAX_PINS, Pin},
};

use crate::{
    leader_client::LeaderClient,
    value_reader::{ReadFailure, ReadOptions, ValueReader},
};

/// How long the nodes may take to send the list.
const TIMEOUT: Duration = Duration::from_secs(10);

static KEY: Bytes = Bytes::from_static(PINS_KEY.as_bytes());

impl LeaderClient {
    /// Returns the pins. Requires the pool secret or a user with all keys.
    ///
    /// # Errors
    ///
    /// Fails if the cache does, or denies access.
    pub async fn pins(&self) -> Result<Vec<Pin>, Error> {
        Ok(self.hidden(HiddenDatabase::Uploads).read_pins().await?.0)
    }

    /// Applies `change` to the pins, and returns its result. It is called again if another process
    /// has changed them meanwhile.
    ///
    /// # Errors
    ///
    /// See [`Self::pins`]. [`Error::Refused`] if the list would be too long.
    pub async fn change_pins<T>(
        &self,
        mut change: impl FnMut(&mut Vec<Pin>) -> T,
    ) -> Result<T, Error> {
        let (hidden, mut retry) = (self.hidden(HiddenDatabase::Uploads), ReadRetry::default());
        loop {
            let (before, version) = hidden.read_pins().await?;
            let mut pins = before.clone();
            let result = change(&mut pins);
            if pins == before || hidden.write_pins(&pins, version).await? {
                return Ok(result);
            } else if !retry.may_restart(clock::now()) {
                return Err(contended());
            }
        }
    }

    #[boxed]
    async fn read_pins(&self) -> Result<(Vec<Pin>, Option<Version>), Error> {
        let mut retry = ReadRetry::default();
        let Some(mut found) = self.look_up_location(&KEY, &(0..0)).await? else {
            return Ok((Vec::new(), None));
        };
        loop {
            let (version, options) = (found.located().version, ReadOptions::new(TIMEOUT));
            let mut reader =
                ValueReader::new(self.clone(), Some(KEY.clone()), found, 0..u64::MAX, options);
            found = match Box::pin(reader.copy_next(MAX_LIST_BYTES)).await {
                Ok(text) => {
                    let invalid = |it| Error::Protocol(format!("invalid list of pins: {it}"));
                    return Ok((
                        serde_json::from_slice(&text).map_err(invalid)?,
                        Some(version),
                    ));
                }
                Err(failure) => match failure.restart(&mut retry) {
                    Ok(current) => current,
                    Err(ReadFailure::Removed) => return Ok((Vec::new(), None)),
                    Err(ReadFailure::Replaced(_)) => return Err(contended()),
                    Err(ReadFailure::Failed(error)) => return Err(error),
                },
            };
        }
    }

    /// Returns `false` if the list no longer has `version`.
    #[boxed]
    async fn write_pins(&self, pins: &[Pin], version: Option<Version>) -> Result<bool, Error> {
        // An empty list would keep the nodes awake.
        if let Some(version) = version.filter(|_| pins.is_empty()) {
            return self.delete_version(&KEY, version).await;
        }
        let mut text = Bytes::from(serde_json::to_vec(pins).expect("pins are serializable"));
        if pins.len() > MAX_PINS || text.len() as u64 > MAX_LIST_BYTES {
            let limits = format!("{MAX_PINS} pins, whose list has {MAX_LIST_BYTES} bytes");
            return Err(Error::Refused(
                format!("a cache can have at most {limits}").into(),
            ));
        }
        let options = WriteOptions {
            condition: version.is_none().then_some(Condition::Absent),
            replaces: version,
            ..WriteOptions::default()
        };
        let size = Some(text.len() as u64);
        let upload = self.upload(&KEY, size, false, &mut text).await?;
        let outcome = Self::commit_once(upload, &options).await?;
        Ok(matches!(outcome, CommitOutcome::Stored { .. }))
    }
}

fn contended() -> Error {
    Error::Unreachable("the list of pins keeps changing".into())
}
