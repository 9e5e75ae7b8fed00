//! Signs requests, with an unsigned payload.

use infinicache_host::clock;
use infinicache_sigv4::{
    CONTENT_SHA256, CanonicalRequest, SigningKey, UNSIGNED_PAYLOAD, format_time,
};

use super::endpoint::Credentials;

/// Signs the requests of one connection.
#[derive(Default)]
pub(super) struct Signer {
    /// The key of the last request, because deriving it costs more than a signature.
    key: Option<SigningKey>,
}

impl Signer {
    /// Returns the header lines that sign a request. `path` and `query` must be in canonical form.
    pub(super) fn headers(
        &mut self,
        credentials: &Credentials,
        method: &str,
        host: &str,
        path: &str,
        query: &str,
    ) -> String {
        let time = format_time(clock::unix_seconds());
        self.key.take_if(|key| !key.is_valid_at(&time));
        let derive = || SigningKey::for_day(&credentials.secret, &time, &credentials.region);
        let key = self.key.get_or_insert_with(derive);

        let mut request = CanonicalRequest::new(method, path, query);
        request.header("host", [host]);
        let mut lines = String::new();
        for (name, value) in [
            (CONTENT_SHA256, Some(UNSIGNED_PAYLOAD)),
            ("x-amz-date", Some(&*time)),
            ("x-amz-security-token", credentials.token.as_deref()),
        ] {
            if let Some(value) = value {
                request.header(name, [value]);
                lines.extend([name, ":", value, "\r\n"]);
            }
        }
        let payload = UNSIGNED_PAYLOAD.as_bytes();
        let authorization = key.authorization(&credentials.key_id, &time, &request, payload);
        lines.extend(["authorization: ", &authorization, "\r\n"]);
        lines
    }
}
