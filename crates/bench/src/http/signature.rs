//! AWS Signature Version 4, with an unsigned payload.

use std::{fmt::Write, time::SystemTime};

use hmac::{Hmac, KeyInit, Mac};
use sha2::{Digest, Sha256};

use super::endpoint::Credentials;

const PAYLOAD: &str = "UNSIGNED-PAYLOAD";

/// Signs the requests of one connection.
#[derive(Default)]
pub(super) struct Signer {
    /// The day that `key` is valid for.
    day: String,
    key: [u8; 32],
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
        let Credentials {
            key_id,
            secret,
            token,
            region,
        } = credentials;
        let mut time = humantime::format_rfc3339_seconds(SystemTime::now()).to_string();
        time.retain(|it| it != '-' && it != ':');
        let day = &time[..8];
        if self.day != day {
            self.key = hmac(format!("AWS4{secret}").as_bytes(), day);
            for part in [region, "s3", "aws4_request"] {
                self.key = hmac(&self.key, part);
            }
            day.clone_into(&mut self.day);
        }
        let mut names = "host;x-amz-content-sha256;x-amz-date";
        let mut headers = format!("x-amz-content-sha256:{PAYLOAD}\nx-amz-date:{time}\n");
        if let Some(token) = token {
            names = "host;x-amz-content-sha256;x-amz-date;x-amz-security-token";
            headers.extend(["x-amz-security-token:", token, "\n"]);
        }
        let request =
            format!("{method}\n{path}\n{query}\nhost:{host}\n{headers}\n{names}\n{PAYLOAD}");
        let scope = format!("{day}/{region}/s3/aws4_request");
        let digest = hex(&Sha256::digest(request));
        let text = format!("AWS4-HMAC-SHA256\n{time}\n{scope}\n{digest}");
        format!(
            "{}authorization: AWS4-HMAC-SHA256 Credential={key_id}/{scope}, \
             SignedHeaders={names}, Signature={}\r\n",
            headers.replace('\n', "\r\n"),
            hex(&hmac(&self.key, &text)),
        )
    }
}

fn hmac(key: &[u8], text: &str) -> [u8; 32] {
    let mut mac = Hmac::<Sha256>::new_from_slice(key).expect("HMAC accepts a key of any length");
    mac.update(text.as_bytes());
    mac.finalize().into_bytes().into()
}

fn hex(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(2 * bytes.len());
    for byte in bytes {
        write!(text, "{byte:02x}").expect("writing to a String cannot fail");
    }
    text
}
