//! The checksums that clients can store with an object.

use base64::{Engine, prelude::BASE64_STANDARD};
use crc_fast::CrcAlgorithm;
use http::HeaderMap;
use infinicache_wire::Attributes;
use sha1::Sha1;
use sha2::{Digest, Sha256};

use crate::error::{Result, S3Error};

const HEADER_PREFIX: &str = "x-amz-checksum-";

/// The header that chooses the algorithm of a copy or a multipart upload.
pub(crate) const ALGORITHM: &str = "x-amz-checksum-algorithm";

/// The header that says whether a checksum is [`COMPOSITE`] or [`FULL_OBJECT`].
pub(crate) const TYPE: &str = "x-amz-checksum-type";

/// The type of a checksum that is computed from the checksums of the parts.
pub(crate) const COMPOSITE: &str = "COMPOSITE";

/// The type of a checksum that is computed from the object's bytes.
pub(crate) const FULL_OBJECT: &str = "FULL_OBJECT";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Algorithm {
    Crc32,
    Crc32c,
    Crc64Nvme,
    Sha1,
    Sha256,
}

impl Algorithm {
    pub(crate) const ALL: [Self; 5] = [
        Self::Crc32,
        Self::Crc32c,
        Self::Crc64Nvme,
        Self::Sha1,
        Self::Sha256,
    ];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Crc32 => "CRC32",
            Self::Crc32c => "CRC32C",
            Self::Crc64Nvme => "CRC64NVME",
            Self::Sha1 => "SHA1",
            Self::Sha256 => "SHA256",
        }
    }

    pub(crate) fn parse(name: &str) -> Result<Self> {
        let mut all = Self::ALL.into_iter();
        let message = "The checksum algorithm must be CRC32, CRC32C, CRC64NVME, SHA1 or SHA256";
        let found = all.find(|it| it.name().eq_ignore_ascii_case(name.trim()));
        found.ok_or(S3Error::INVALID_REQUEST.because(message))
    }

    /// Returns the algorithm of a header such as `x-amz-checksum-crc32`.
    pub(crate) fn of_header(name: &str) -> Result<Self> {
        let name = name.trim().to_ascii_lowercase();
        Self::parse(name.strip_prefix(HEADER_PREFIX).unwrap_or_default())
    }

    /// Returns the name of the header, which is also that of the attribute.
    pub(crate) fn header(self) -> String {
        format!("{HEADER_PREFIX}{}", self.name().to_ascii_lowercase())
    }

    /// Returns the name of the XML element.
    pub(crate) fn element(self) -> String {
        format!("Checksum{}", self.name())
    }

    pub(crate) fn hasher(self) -> Hasher {
        let crc = |algorithm, bytes| Hasher::Crc(Box::new(crc_fast::Digest::new(algorithm)), bytes);
        match self {
            Self::Crc32 => crc(CrcAlgorithm::Crc32IsoHdlc, 4),
            Self::Crc32c => crc(CrcAlgorithm::Crc32Iscsi, 4),
            Self::Crc64Nvme => crc(CrcAlgorithm::Crc64Nvme, 8),
            Self::Sha1 => Hasher::Sha1(Sha1::new()),
            Self::Sha256 => Hasher::Sha256(Sha256::new()),
        }
    }
}

/// A checksum that is being computed.
pub(crate) enum Hasher {
    /// A CRC and its length in bytes.
    Crc(Box<crc_fast::Digest>, usize),
    Sha1(Sha1),
    Sha256(Sha256),
}

impl Hasher {
    pub(crate) fn update(&mut self, bytes: &[u8]) {
        match self {
            Self::Crc(crc, _) => crc_fast::Digest::update(crc, bytes),
            Self::Sha1(hash) => hash.update(bytes),
            Self::Sha256(hash) => hash.update(bytes),
        }
    }

    /// Returns the checksum in Base64.
    pub(crate) fn finish(self) -> String {
        match self {
            Self::Crc(crc, length) => {
                let bytes = crc_fast::Digest::finalize(&crc).to_be_bytes();
                BASE64_STANDARD.encode(&bytes[8 - length..])
            }
            Self::Sha1(hash) => BASE64_STANDARD.encode(hash.finalize()),
            Self::Sha256(hash) => BASE64_STANDARD.encode(hash.finalize()),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Checksum {
    pub(crate) algorithm: Algorithm,
    /// Base64, followed by `-N` if it is the composite checksum of N parts.
    pub(crate) value: String,
}

impl Checksum {
    /// Returns the checksum in a request's headers.
    pub(crate) fn of(headers: &HeaderMap) -> Result<Option<Self>> {
        let mut checksum = None;
        for (name, value) in headers {
            let Some(name) = name.as_str().strip_prefix(HEADER_PREFIX) else {
                continue;
            };
            if !matches!(name, "algorithm" | "mode" | "type") {
                let (algorithm, value) = (Algorithm::parse(name)?, value.to_str());
                let value = value.unwrap_or_default().to_owned();
                if checksum.replace(Self { algorithm, value }).is_some() {
                    let message = "A request can have only one x-amz-checksum header";
                    return Err(S3Error::INVALID_REQUEST.because(message));
                }
            }
        }
        Ok(checksum)
    }

    /// Returns the checksum that is stored with a value.
    pub(crate) fn stored(attributes: Option<&Attributes>) -> Option<Self> {
        Algorithm::ALL.into_iter().find_map(|algorithm| {
            let value = attributes?.get(&algorithm.header())?.to_owned();
            Some(Self { algorithm, value })
        })
    }

    /// Returns the composite checksum of the checksums of parts.
    pub(crate) fn composite<'a>(
        algorithm: Algorithm,
        parts: impl Iterator<Item = &'a str>,
    ) -> Self {
        let (mut hasher, mut count) = (algorithm.hasher(), 0);
        for part in parts {
            hasher.update(&BASE64_STANDARD.decode(part).unwrap_or_default());
            count += 1;
        }
        let value = format!("{}-{count}", hasher.finish());
        Self { algorithm, value }
    }

    pub(crate) fn kind(&self) -> &'static str {
        if self.value.contains('-') {
            COMPOSITE
        } else {
            FULL_OBJECT
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn crcs_have_their_standard_check_values() {
        for (algorithm, expected) in [
            (Algorithm::Crc32, &0xcbf4_3926_u32.to_be_bytes()[..]),
            (Algorithm::Crc32c, &0xe306_9283_u32.to_be_bytes()),
            (
                Algorithm::Crc64Nvme,
                &0xae8b_1486_0a79_9888_u64.to_be_bytes(),
            ),
        ] {
            let mut hasher = algorithm.hasher();
            hasher.update(b"1234");
            hasher.update(b"56789");
            assert_eq!(hasher.finish(), BASE64_STANDARD.encode(expected));
        }
    }
}
