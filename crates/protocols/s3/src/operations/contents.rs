//! Lists and frees [what is cached](infinicache_wire::contents), within the grants of an access key.

use bytes::Bytes;
use infinicache_http::Response;
use infinicache_wire::{
    contents::{ContentsRequest, Scope},
    s3_direct,
};

use crate::{
    auth::identity::Identity,
    call::Services,
    error::{Result, S3Error},
    keys::Access,
    route::Operation,
    target::Query,
};

/// Answers `GetCached` or `Evict`.
pub(crate) async fn answer(
    services: &Services,
    identity: &Identity,
    operation: Operation,
    query: &Query,
) -> Result<Response> {
    let name = query.get("name").unwrap_or_default();
    let scope = query.get("scope").and_then(Scope::parse);
    let scope = scope.ok_or(S3Error::INVALID_ARGUMENT.because("scope is missing or invalid"))?;
    let request = ContentsRequest {
        buckets: Some(buckets(services, identity, operation.access(), name, &scope).await?),
        ..scope.into()
    };
    let _permit = match request.scope {
        Scope::Key => None,
        _ => Some(services.survey_permit().await?),
    };
    let leader = services.objects.connect().await?;
    let name = Bytes::from(name.to_owned());
    let reply = match operation {
        Operation::Evict => s3_direct::encode(&leader.evict(name, request).await?),
        _ => s3_direct::encode(&leader.contents(name, request).await?),
    };
    Ok(Response::new(reply.into()))
}

/// Checks that `identity` has `access` to `name`, and returns the buckets that the request covers.
async fn buckets(
    services: &Services,
    identity: &Identity,
    access: Access,
    name: &str,
    scope: &Scope,
) -> Result<Vec<String>> {
    if matches!(scope, Scope::Directory | Scope::Key) {
        let bucket = name.split('/').next().unwrap_or_default();
        let bucket = services.bucket(identity, access, bucket).await?;
        return Ok(vec![bucket.name.clone()]);
    } else if matches!(identity, Identity::Anonymous) {
        services.authorize(identity, access, "")?;
    } else if access == Access::Write && !identity.may(access, "", false) {
        let message =
            "Access denied: models belong to no bucket, so evicting one needs the grant *:write";
        return Err(S3Error::ACCESS_DENIED.because(message));
    }
    let mut names = Vec::from_iter(services.buckets.list().await?.into_keys());
    names.retain(|name| services.authorize(identity, access, name).is_ok());
    Ok(names)
}
