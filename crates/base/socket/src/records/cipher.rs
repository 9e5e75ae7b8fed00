//! Protects the TLS 1.3 records of one direction with AES-128-GCM (RFC 8446, sections 5.2, 5.3 and 7).

use std::{fmt, io};

use ring::{
    aead::{AES_128_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey},
    hkdf::{HKDF_SHA256, KeyType, Prk},
};

pub(crate) const HEADER_BYTES: usize = 5;
pub(crate) const MAX_CONTENT_BYTES: usize = 16 << 10;
/// The bytes that a record adds to its content: the header, the type and the tag.
pub(crate) const OVERHEAD: usize = HEADER_BYTES + 1 + 16;
/// The largest record that a peer may send.
pub(crate) const MAX_RECORD_BYTES: usize = HEADER_BYTES + MAX_CONTENT_BYTES + 256;

/// The types of content.
pub(crate) const ALERT: u8 = 21;
pub(crate) const HANDSHAKE: u8 = 22;
pub(crate) const DATA: u8 = 23;

/// The only messages that a link has after its handshake.
pub(crate) const CLOSE_NOTIFY: &[u8] = &[1, 0];
pub(crate) const KEY_UPDATE: &[u8] = &[24, 0, 0, 1, 0];
pub(crate) const KEY_UPDATE_REQUEST: &[u8] = &[24, 0, 0, 1, 1];

/// The records after which a sender renews its key: 128 GiB, and half of what the cipher allows.
const RECORDS_PER_KEY: u64 = if cfg!(test) { 50 } else { 1 << 23 };

pub(crate) struct Cipher {
    secret: Prk,
    key: LessSafeKey,
    iv: [u8; NONCE_LEN],
    sequence: u64,
}

impl Cipher {
    /// Creates the cipher for a traffic secret that has protected `sequence` records.
    pub(crate) fn new(secret: &[u8], sequence: u64) -> Self {
        let secret = Prk::new_less_safe(HKDF_SHA256, secret);
        let key = UnboundKey::new(&AES_128_GCM, &expand::<16>(&secret, b"tls13 key"));
        Self {
            key: LessSafeKey::new(key.expect("the key has 128 bits")),
            iv: expand(&secret, b"tls13 iv"),
            secret,
            sequence,
        }
    }

    pub(crate) fn needs_update(&self) -> bool {
        self.sequence >= RECORDS_PER_KEY
    }

    pub(crate) fn update(&mut self) {
        *self = Self::new(&expand::<32>(&self.secret, b"tls13 traffic upd"), 0);
    }

    /// Appends a record to `output`. `fill` appends its content, of at most [`MAX_CONTENT_BYTES`].
    pub(crate) fn seal(&mut self, kind: u8, output: &mut Vec<u8>, fill: impl FnOnce(&mut Vec<u8>)) {
        let start = output.len();
        output.extend([DATA, 3, 3, 0, 0]);
        fill(output);
        output.push(kind);
        let (header, body) = output[start..].split_at_mut(HEADER_BYTES);
        header[3..].copy_from_slice(&((body.len() + AES_128_GCM.tag_len()) as u16).to_be_bytes());
        let nonce = self.next_nonce();
        let tag = self
            .key
            .seal_in_place_separate_tag(nonce, Aad::from(header), body);
        output.extend(tag.expect("a record is within the cipher's limit").as_ref());
    }

    /// Decrypts the whole record in `bytes[start..]` to the start of `bytes`. Returns its type and content.
    pub(crate) fn open<'a>(
        &mut self,
        bytes: &'a mut [u8],
        start: usize,
    ) -> io::Result<(u8, &'a [u8])> {
        let header: [u8; HEADER_BYTES] =
            *bytes[start..].first_chunk().expect("the record is whole");
        let nonce = self.next_nonce();
        let opened = self
            .key
            .open_within(nonce, Aad::from(header), bytes, start + HEADER_BYTES..);
        let padded = opened.map_err(|_| invalid("cannot decrypt a TLS record"))?;
        let end = padded.iter().rposition(|byte| *byte != 0);
        let end = end.ok_or_else(|| invalid("a TLS record has no type"))?;
        Ok((padded[end], &padded[..end]))
    }

    fn next_nonce(&mut self) -> Nonce {
        let mut nonce = self.iv;
        for (byte, mask) in nonce.iter_mut().rev().zip(self.sequence.to_le_bytes()) {
            *byte ^= mask;
        }
        self.sequence += 1;
        Nonce::assume_unique_for_key(nonce)
    }
}

/// Omits the keys.
impl fmt::Debug for Cipher {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Cipher").finish_non_exhaustive()
    }
}

/// Returns the length of the record at the start of `bytes`, if all of it is there.
pub(crate) fn whole_record(bytes: &[u8]) -> io::Result<Option<usize>> {
    let Some(&[kind, major, _, high, low]) = bytes.first_chunk() else {
        return Ok(None);
    };
    let length = HEADER_BYTES + usize::from(u16::from_be_bytes([high, low]));
    if kind > DATA || major != 3 || length > MAX_RECORD_BYTES {
        return Err(invalid("the peer did not send a valid TLS record"));
    }
    Ok((length <= bytes.len()).then_some(length))
}

pub(crate) fn invalid(error: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}

/// Computes `HKDF-Expand-Label` without a context.
fn expand<const N: usize>(secret: &Prk, label: &[u8]) -> [u8; N] {
    struct Length(usize);

    impl KeyType for Length {
        fn len(&self) -> usize {
            self.0
        }
    }

    let mut output = [0; N];
    let info = [&[0, N as u8, label.len() as u8], label, &[0]];
    let filled = secret
        .expand(&info, Length(N))
        .and_then(|material| material.fill(&mut output));
    filled.expect("the output is at most one hash long");
    output
}
