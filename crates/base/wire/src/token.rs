//! Tokens that let a client read or write units directly on a node.
//!
//! Clients do not know the pool's secret, so the proxy signs tokens for them. A token is valid for
//! one instance, one write and either reading or writing, for a limited time. The client sends it
//! in a separate frame before its first request:
//!
//! ```text
//!  client                                  node
//!    |----- Token (get, write 1.7) --------->|   no reply
//!    |------ Get 1.7 ----------------------->|
//!    |<----- Reply --------------------------|
//!    |----- Token (put, write 1.8) --------->|   any number over one link
//! ```
//!
//! An invalid token closes the link. A request without a matching, unexpired token gets the reply
//! `Unreachable`. In both cases the client can fall back to the proxy's relay.

use crate::{
    frame::{Frame, FrameError, Header, Kind},
    id::{InstanceId, WriteId},
    message::Request,
    secret::Secret,
};

/// Maximum length of a proof in bytes: two tags, during a secret rotation.
const MAX_PROOF_LEN: usize = 129;

/// The operation that a token allows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[repr(u8)]
pub enum Permission {
    /// Reading the units of a write.
    Get = 1,
    /// Writing the units of a write.
    Put = 2,
}

/// An access token that a client presents to a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Token {
    /// The write whose units the token covers.
    pub write: WriteId,
    /// The allowed operation.
    pub right: Permission,
    /// The expiration time in Unix milliseconds.
    pub until_ms: u64,
    /// A [proof](Secret::prove) over the other fields and the node's instance.
    pub proof: String,
}

impl Permission {
    /// Returns the write and permission that `request` requires, or `None` if no token allows it.
    pub fn needed(request: &Request) -> Option<(WriteId, Self)> {
        match request {
            Request::Get { chunk, .. } => Some((chunk.write, Self::Get)),
            Request::Put { chunk, .. } => Some((chunk.write, Self::Put)),
            _ => None,
        }
    }
}

impl Token {
    /// Creates a token for `instance`.
    pub fn new(
        secret: &Secret,
        instance: InstanceId,
        write: WriteId,
        right: Permission,
        until_ms: u64,
    ) -> Self {
        let signed = signed_bytes(instance, write, right, until_ms);
        Self {
            write,
            right,
            until_ms,
            proof: secret.prove("direct pass", &[&signed]),
        }
    }

    /// Returns whether the token was signed with `secret` for `instance` and is unexpired at
    /// `now_ms`.
    pub fn is_valid(&self, secret: &Secret, instance: InstanceId, now_ms: u64) -> bool {
        let signed = signed_bytes(instance, self.write, self.right, self.until_ms);
        now_ms < self.until_ms && secret.verify("direct pass", &[&signed], &self.proof)
    }

    /// Encodes the token as a frame.
    pub fn to_frame(&self) -> Frame {
        let header = Header {
            write: self.write,
            chunk: self.right as u8,
            checksum: self.until_ms,
            ..Header::of(Kind::Token)
        };
        Frame::new(header, self.proof.clone().into())
    }

    /// Parses a token from a frame.
    ///
    /// # Errors
    ///
    /// Fails if the frame has another kind or is malformed.
    pub fn from_frame(frame: &Frame) -> Result<Self, FrameError> {
        let Header {
            kind,
            chunk,
            write,
            checksum,
            ..
        } = frame.header;
        let malformed = FrameError::Malformed(Kind::Token);
        if kind != Kind::Token {
            return Err(FrameError::Unexpected(kind));
        }
        let right = match chunk {
            1 => Permission::Get,
            2 => Permission::Put,
            _ => return Err(malformed),
        };
        let proof = match frame.payload.len() {
            ..=MAX_PROOF_LEN => str::from_utf8(&frame.payload).map_err(|_| malformed)?,
            _ => return Err(malformed),
        };
        Ok(Self {
            write,
            right,
            until_ms: checksum,
            proof: proof.into(),
        })
    }
}

/// Returns the bytes that a token's proof covers.
fn signed_bytes(
    instance: InstanceId,
    write: WriteId,
    right: Permission,
    until_ms: u64,
) -> [u8; 33] {
    let mut bytes = [0; 33];
    bytes[..8].copy_from_slice(&instance.0.to_le_bytes());
    bytes[8..16].copy_from_slice(&write.epoch.to_le_bytes());
    bytes[16..24].copy_from_slice(&write.sequence.to_le_bytes());
    bytes[24..32].copy_from_slice(&until_ms.to_le_bytes());
    bytes[32] = right as u8;
    bytes
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const NODE: InstanceId = InstanceId(7);
    const WRITE: WriteId = WriteId {
        epoch: 1,
        sequence: 2,
    };

    fn secret() -> Secret {
        Secret::new(b"0123456789abcdef").unwrap()
    }

    fn token() -> Token {
        Token::new(&secret(), NODE, WRITE, Permission::Get, 1000)
    }

    #[test]
    fn token_round_trips_and_expires() {
        let read = Token::from_frame(&token().to_frame()).unwrap();
        assert_eq!(read, token());
        assert!(read.is_valid(&secret(), NODE, 999));
        assert!(!read.is_valid(&secret(), NODE, 1000));
    }

    #[test]
    fn token_from_rotation_is_valid_with_either_secret() {
        let (old, new) = (secret(), secret());
        new.rotate(b"a secret that is new", Some(b"0123456789abcdef"))
            .unwrap();
        let token = Token::new(&new, NODE, WRITE, Permission::Get, 1000);
        let read = Token::from_frame(&token.to_frame()).unwrap();
        assert!(read.is_valid(&old, NODE, 0));
        old.rotate(b"a secret that is new", None).unwrap();
        assert!(read.is_valid(&old, NODE, 0));
    }

    #[test]
    fn token_is_bound_to_secret_instance_and_fields() {
        let other = Secret::new(b"fedcba9876543210").unwrap();
        assert!(!token().is_valid(&other, NODE, 0));
        assert!(!token().is_valid(&secret(), InstanceId(8), 0));
        let sequence = 3;
        let changed = [
            Token {
                right: Permission::Put,
                ..token()
            },
            Token {
                until_ms: 2000,
                ..token()
            },
            Token {
                write: WriteId { sequence, ..WRITE },
                ..token()
            },
        ];
        for changed in changed {
            assert!(!changed.is_valid(&secret(), NODE, 0), "{changed:?}");
        }
    }

    proptest! {
        #[test]
        fn arbitrary_frames_are_never_valid_tokens(
            chunk: u8,
            payload in prop::collection::vec(any::<u8>(), 0..100),
        ) {
            let header = Header { chunk, ..Header::of(Kind::Token) };
            if let Ok(token) = Token::from_frame(&Frame::new(header, payload.into())) {
                prop_assert!(!token.is_valid(&secret(), NODE, 0));
            }
        }
    }
}
