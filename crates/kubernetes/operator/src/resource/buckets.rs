//! The `buckets` section of the spec.

use infinicache_origin::{check_template, redact_url};
use infinicache_s3::BucketSpec;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{
    origin::{OriginFields, origin_rules},
    schema::{delay, lifetime, rules, size},
    tiers::PrefixPolicy,
    units::{InvalidField, without_comma},
    write_back::WriteBack,
};

/// A bucket of the S3 gateway.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[serde(rename_all = "camelCase")]
#[schemars(extend("x-kubernetes-validations" = bucket_rules()))]
pub struct Bucket {
    /// Bucket name. Redis clients see the objects under the key prefix NAME/
    #[schemars(
        length(max = 63),
        regex(pattern = r"^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$")
    )]
    pub name: String,

    /// Location whose objects the bucket caches, such as s3://BUCKET/PREFIX, https://HOST/PATH or
    /// hf://ORG/NAME@REVISION. Without one, the bucket has only what clients write to it
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(
        length(max = 1024),
        regex(pattern = r"^(s3|gs|az|hf|https?)://[^\s/@{?#,]+([/?][^\s#,]*)?$")
    )]
    pub origin: Option<String>,

    /// Passes writes on to the origin. By default, a bucket with an origin refuses writes
    #[serde(skip_serializing_if = "Option::is_none")]
    pub write_through: Option<bool>,

    /// Acknowledges writes from memory, and uploads them to the origin in the background. {} enables it
    #[serde(skip_serializing_if = "Option::is_none")]
    pub write_back: Option<WriteBack>,

    /// Allows reads without an access key
    #[serde(skip_serializing_if = "Option::is_none")]
    pub public: Option<bool>,

    /// MD5 makes the ETag of every object its MD5 digest, which slows down large uploads
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(regex(pattern = r"^(MD5|md5)$"))]
    pub etag: Option<String>,

    #[serde(flatten)]
    #[allow(
        missing_docs,
        reason = "the text would replace the bucket's description in the CRD"
    )]
    pub origin_fields: OriginFields,

    /// Time to live of an object. With an origin, the time until it is revalidated, 60s by default
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 40), extend("x-kubernetes-validations" = lifetime("ttl")))]
    pub ttl: Option<String>,

    /// Overrides store.backupAfter
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 40), extend("x-kubernetes-validations" = delay("backupAfter")))]
    pub backup_after: Option<String>,

    /// Overrides store.parkAfter
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 40), extend("x-kubernetes-validations" = delay("parkAfter")))]
    pub park_after: Option<String>,

    /// Node class that new objects are written to
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(regex(pattern = r"^[a-z0-9]{1,10}$"))]
    pub class: Option<String>,

    /// Erasure code, such as 4+2, or copies
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(regex(pattern = r"^(copies|[1-9][0-9]{0,2}\+[0-9]{1,3})$"))]
    pub code: Option<String>,

    /// Maximum total size of the bucket's objects on nodes, such as 10Gi
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 40), extend("x-kubernetes-validations" = size("quota")))]
    pub quota: Option<String>,

    /// never refuses writes beyond the quota instead of evicting. Defaults to auto
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(regex(pattern = r"^(never|auto)$"))]
    pub evict: Option<String>,

    /// Time without a read after which cached pages are dropped, or never. Defaults to 24h
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 40), extend("x-kubernetes-validations" = delay("keepUnread")))]
    pub keep_unread: Option<String>,
}

fn bucket_rules() -> Value {
    let own = rules(&[
        (
            "!has(self.writeThrough) || !self.writeThrough \
         || has(self.origin) && !self.origin.startsWith('http') && !self.origin.startsWith('hf:')",
            "writeThrough requires an s3://, gs:// or az:// origin",
        ),
        (
            "!has(self.writeBack) || has(self.origin) && self.origin.startsWith('s3:')",
            "writeBack requires an s3:// origin",
        ),
        (
            "!has(self.writeBack) || !has(self.writeThrough) || !self.writeThrough",
            "writeBack and writeThrough are mutually exclusive",
        ),
    ]);
    let both = [own, origin_rules()];
    let both = both.iter().filter_map(Value::as_array);
    both.flatten().cloned().collect()
}

impl Bucket {
    /// Returns the policy that the bucket's settings amount to.
    fn policy(&self) -> PrefixPolicy {
        PrefixPolicy {
            prefix: format!("{}/", self.name),
            origin: self.origin.clone(),
            origin_fields: self.origin_fields.clone(),
            ttl: self.ttl.clone(),
            backup_after: self.backup_after.clone(),
            park_after: self.park_after.clone(),
            class: self.class.clone(),
            code: self.code.clone(),
            quota: self.quota.clone(),
            evict: self.evict.clone(),
            keep_unread: self.keep_unread.clone(),
            ..PrefixPolicy::default()
        }
    }

    /// Returns the bucket as the value of `--bucket`.
    ///
    /// # Errors
    ///
    /// Fails if a proxy would reject it.
    pub fn argument(&self) -> Result<String, InvalidField> {
        let section = format!("buckets: {}", self.name);
        let words = self.policy().words(&section)?;
        let mut argument = self.name.clone();
        if argument.contains([',', '=']) || argument.contains(char::is_whitespace) {
            let reason = "expected a bucket name";
            return Err(InvalidField::new("buckets: name", &self.name, reason));
        }
        if let Some(origin) = &self.origin {
            argument += &format!("={}", without_comma(&section, origin)?);
        }
        let settings = words.split_whitespace();
        for setting in settings.filter(|it| !it.starts_with("origin=")) {
            argument += &format!(",{}", without_comma(&section, setting)?);
        }
        if self.write_through == Some(true) {
            argument += ",write=through";
        }
        if let Some(write_back) = &self.write_back {
            argument += &write_back.settings(&section)?;
        }
        if self.public == Some(true) {
            argument += ",public=true";
        }
        if let Some(etag) = &self.etag {
            argument += &format!(",etag={}", without_comma(&section, etag)?.to_lowercase());
        }
        let spec = argument.parse::<BucketSpec>();
        let spec = spec.map_err(|error| InvalidField::new("buckets: name", &self.name, error))?;
        if let Some(template) = &spec.origin {
            let field = format!("{section}: origin");
            let invalid = |error| InvalidField::new(&field, &redact_url(template), error);
            check_template(template).map_err(invalid)?;
        }
        Ok(argument)
    }
}
