//! Finds the files of a model or a prefix, and reads them as a loader does.

use infinicache_client::{
    BucketClient, BucketOptions, Error, ErrorKind, Name, ObjectName, Repository,
    directory::{DirectoryOptions, Source},
};

use super::{
    finding::{Finding, ORIGIN_ADVICE},
    limit::{self, Measured},
    sample::{Pass, READERS, Sample},
};
use crate::{connect::hub_token, exit::ExitReason, human};

/// What the doctor can read.
pub(super) enum Subject {
    Repository(Repository),
    /// A bucket's prefix or object.
    Object(ObjectName),
}

/// The files of a subject.
pub(super) struct Files {
    /// The client of the gateway or the mirror.
    pub(super) client: BucketClient,
    /// The subject's name, which for a hub has the commit.
    url: String,
    /// Each file's `BUCKET/KEY` and size.
    pub(super) entries: Vec<(String, u64)>,
}

impl Files {
    pub(super) fn size(&self) -> u64 {
        self.entries.iter().map(|(_, size)| size).sum()
    }
}

impl Subject {
    pub(super) fn of(name: &Name) -> Result<Self, ExitReason> {
        let invalid = || {
            ExitReason::Invalid(format!(
                "{name}: expected hf://OWNER/NAME or BUCKET[/PREFIX]"
            ))
        };
        match name {
            Name::Repository(repository) => Ok(Self::Repository(repository.clone())),
            _ => name.object().map(Self::Object).ok_or_else(invalid),
        }
    }

    /// Returns the options of the client that reads it. A mirror needs no access key.
    pub(super) fn options(&self) -> Result<BucketOptions, Error> {
        match self {
            Self::Repository(_) => Ok(BucketOptions::anonymous_from_env()),
            Self::Object(_) => BucketOptions::from_env(),
        }
    }

    fn name(&self) -> String {
        match self {
            Self::Repository(repository) => repository.to_string(),
            Self::Object(object) => object.to_string(),
        }
    }

    /// Lists the files, for which the cache checks the caller's access and asks the origin. `token` is for a hub.
    pub(super) async fn files(
        &self,
        client: &BucketClient,
        token: Option<&str>,
    ) -> Result<Files, Error> {
        match self {
            Self::Repository(repository) => {
                let mut options = DirectoryOptions::default();
                if let Some(token) = token {
                    options = options.hub_token(token);
                }
                // A pattern also matches a single file, which a hub cannot list.
                let mut root = repository.clone();
                let path = std::mem::take(&mut root.path);
                if !path.is_empty() {
                    options = options.include(&path).include(&format!("{path}/"));
                }
                let mut files = resolve(client, &root.to_string(), options).await?;
                files.client = client.mirror(None, token)?;
                Ok(files)
            }
            Self::Object(object) => {
                let url = self.name();
                let error = match resolve(client, &url, DirectoryOptions::default()).await {
                    Err(error) if !error.is_retryable() => error,
                    result => return result,
                };
                let info = client.bucket(&object.bucket).stat(&object.key).await;
                // An origin without listings shows only now that it is down.
                let info =
                    info.map_err(|later| if later.is_retryable() { later } else { error })?;
                Ok(Files {
                    client: client.clone(),
                    entries: vec![(url.clone(), info.size)],
                    url,
                })
            }
        }
    }

    /// Returns the finding for an error, with the advice for its kind.
    fn failure(&self, error: Error) -> Finding {
        let (check, advice) = match (error.kind(), self) {
            (ErrorKind::Unauthorized, Self::Repository(_)) => (
                "access to",
                "check the name, and set HF_TOKEN to a token that may read the model",
            ),
            (ErrorKind::Unauthorized, Self::Object(_)) => (
                "access to",
                "set INFINICACHE_ACCESS_KEY_ID and INFINICACHE_SECRET_ACCESS_KEY to a key that may read the bucket",
            ),
            (ErrorKind::NotFound | ErrorKind::InvalidInput, _) => (
                "name",
                "check the name; `infinicache doctor` shows the buckets and the mirror",
            ),
            _ => ("origin of", ORIGIN_ADVICE),
        };
        let subject = format!("{check} {}", self.name());
        Finding::bad(&subject, describe(error), advice)
    }
}

async fn resolve(
    client: &BucketClient,
    name: &str,
    options: DirectoryOptions,
) -> Result<Files, Error> {
    let manifest = Source::new(client, name, options)?.resolve().await?;
    let files = manifest.files.into_iter();
    Ok(Files {
        client: client.clone(),
        url: manifest.url,
        entries: files.map(|file| (file.path, file.size)).collect(),
    })
}

/// Returns the message of `error` with its causes.
pub(super) fn describe(error: Error) -> String {
    format!("{:#}", anyhow::Error::new(error))
}

/// Returns the findings about the origin, the access and the speed of `subject`.
pub(super) async fn check(client: &BucketClient, subject: &Subject) -> Vec<Finding> {
    if matches!(subject, Subject::Repository(_))
        && let Err(error) = client.check_mirror().await
    {
        let advice =
            "check that the cache runs with --mirror, and its address or that of the mirror";
        return vec![Finding::bad("mirror", describe(error), advice)];
    }
    let files = match subject.files(client, hub_token().as_deref()).await {
        Ok(files) => files,
        Err(error) => return vec![subject.failure(error)],
    };
    let size = files.size();
    let count = human::count(files.entries.len(), "file");
    let found = format!("{count} with {}, readable", human::bytes(size));
    let mut findings = vec![Finding::good(&files.url, found)];
    if size == 0 {
        findings.push(Finding::unknown(
            "speed",
            "nothing to read",
            "name a larger model",
        ));
        return findings;
    }
    match measure(&files).await {
        Ok(measured) => findings.extend(limit::findings(&measured, &subject.name())),
        Err(error) => findings.push(subject.failure(error)),
    }
    findings
}

/// Reads a sample of `files` several times.
pub(super) async fn measure(files: &Files) -> Result<Measured, Error> {
    let mut sample = Sample::choose(&files.client, files.entries.clone()).await?;
    let first = sample.read_first().await?;
    let cached = sample.repeat(READERS).await?;
    // Bytes that the cache does not keep would be fetched from the origin once more.
    let mut crowded: Option<Pass> = None;
    if cached.is_direct() {
        crowded = Some(sample.repeat(4 * READERS).await?);
    }
    Ok(Measured {
        first,
        cached,
        crowded,
        round_trip: sample.round_trip().await?,
        has_large_files: sample.has_large_files(),
        are_nodes_unreachable: files.client.bucket("").found_nodes_unreachable(),
    })
}
