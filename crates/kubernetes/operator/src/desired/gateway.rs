//! Renders the proxy configuration for the buckets and the mirrors.

use infinicache_manifests::Map;
use infinicache_mirror::MirrorOptions;
use infinicache_origin::redact_url;

use crate::resource::{CacheSpec, buckets::Bucket, units::InvalidField};

/// Returns the environment variables that configure the buckets and mirrors of a proxy.
pub(super) fn variables(spec: &CacheSpec) -> Result<Map, InvalidField> {
    let (buckets, mirrors) = (spec.buckets.iter().flatten(), spec.mirrors.iter().flatten());
    let buckets: Vec<_> = buckets.map(Bucket::argument).collect::<Result<_, _>>()?;
    let mut options = MirrorOptions::default();
    for mirror in mirrors {
        options.mirrors.push(mirror.argument()?);
        let url = redact_url(mirror.url.as_deref().unwrap_or_default());
        // The schema has this rule too, but access must not depend on the installed CRD.
        if mirror.publish.is_some() && spec.idle.hibernate_after.is_some() {
            let reason = "cannot be combined with idle.hibernateAfter";
            return Err(InvalidField::new("mirrors: publish", &url, reason));
        }
        let reason = "mirrors the same registry as an earlier entry: set registry for one of them";
        let duplicate = |_| InvalidField::new("mirrors:", &url, reason);
        options.check().map_err(duplicate)?;
    }
    let mirrors = options.mirrors.iter().map(ToString::to_string).collect();
    let mut variables = Map::new();
    for (name, lines) in [
        ("INFINICACHE_BUCKETS", buckets),
        ("INFINICACHE_MIRRORS", mirrors),
    ] {
        variables.extend(list_variable(name, &lines));
    }
    if spec.access.create_buckets == Some(true) {
        variables.insert("INFINICACHE_S3_CREATE_BUCKETS".into(), "true".into());
    }
    Ok(variables)
}

/// Returns a variable with one value on each line, unless there are none.
fn list_variable(name: &str, lines: &[String]) -> Option<(String, String)> {
    // Otherwise the kubelet would replace `$(NAME)` with another variable.
    (!lines.is_empty()).then(|| (name.into(), lines.join("\n").replace('$', "$$")))
}
