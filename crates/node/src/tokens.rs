//! The access tokens that a client has presented on one link.

use infinicache_host::{clock, hash::HashMap};
use infinicache_wire::{
    Frame, FrameError, Kind, Request, WriteId,
    token::{Permission, Token},
};

use crate::{instance::Identity, link_memory::MemoryShare};

/// Maximum number of tokens per link. If this many are unexpired, all are forgotten.
const MAX_TOKENS: usize = 4096;

/// The limit instead, once the tokens of other links have used up the shared memory.
const MIN_TOKENS: usize = 56;

/// The memory of a token, in a table that has just grown.
const TOKEN_BYTES: usize = 80;

/// The tokens of one link, each with its expiry time in Unix milliseconds.
#[derive(Debug)]
pub(crate) struct Tokens {
    until_ms: HashMap<(WriteId, Permission), u64>,
    memory: MemoryShare,
}

impl Tokens {
    pub(crate) fn new(memory: MemoryShare) -> Self {
        let until_ms = HashMap::default();
        Self { until_ms, memory }
    }

    /// Validates the token in `frame` and records it.
    ///
    /// # Errors
    ///
    /// Fails if the frame is not a valid token. The caller must then close the link.
    pub(crate) fn add(&mut self, frame: &Frame, identity: &Identity) -> Result<(), FrameError> {
        let token = Token::from_frame(frame)?;
        let now_ms = clock::unix_ms();
        if !token.is_valid(&identity.secret, identity.instance, now_ms) {
            return Err(FrameError::Malformed(Kind::Token));
        }
        let limit = MAX_TOKENS.min(MIN_TOKENS + self.memory.limit() / TOKEN_BYTES);
        if self.until_ms.len() >= limit {
            self.until_ms.retain(|_, until_ms| now_ms < *until_ms);
            if self.until_ms.len() >= limit {
                self.until_ms.clear();
            }
            self.until_ms.shrink_to_fit();
        }
        self.until_ms
            .insert((token.write, token.right), token.until_ms);
        let shared = self.until_ms.len().saturating_sub(MIN_TOKENS);
        self.memory.set(shared * TOKEN_BYTES);
        Ok(())
    }

    /// Returns whether an unexpired token permits `request`.
    pub(crate) fn allows(&self, request: &Request) -> bool {
        let until_ms = Permission::needed(request).and_then(|needed| self.until_ms.get(&needed));
        until_ms.is_some_and(|until_ms| clock::unix_ms() < *until_ms)
    }
}

#[cfg(test)]
mod tests {
    use infinicache_wire::{ChunkId, InstanceId, Secret};

    use super::*;
    use crate::link_memory::SharedMemory;

    const MINUTE: u64 = 60_000;

    fn no_tokens() -> Tokens {
        Tokens::new(SharedMemory::new(1 << 20).share())
    }

    fn identity() -> Identity {
        Identity {
            name: "node-0".into(),
            instance: InstanceId(7),
            pod: String::new(),
            host: String::new(),
            zone: String::new(),
            secret: Secret::new(b"0123456789abcdef").unwrap(),
        }
    }

    fn write(sequence: u64) -> WriteId {
        let epoch = 1;
        WriteId { epoch, sequence }
    }

    fn get(sequence: u64) -> Request {
        let chunk = ChunkId {
            write: write(sequence),
            index: 0,
        };
        Request::Get {
            chunk,
            unit: 0,
            want: 1,
        }
    }

    fn token(sequence: u64, right: Permission, until_ms: u64) -> Frame {
        let Identity {
            secret, instance, ..
        } = identity();
        Token::new(&secret, instance, write(sequence), right, until_ms).to_frame()
    }

    #[test]
    fn only_requests_with_a_token_are_allowed() {
        let (mut tokens, until) = (no_tokens(), clock::unix_ms() + MINUTE);
        assert!(!tokens.allows(&get(1)));
        tokens
            .add(&token(1, Permission::Get, until), &identity())
            .unwrap();
        tokens
            .add(&token(2, Permission::Put, until), &identity())
            .unwrap();
        assert!(tokens.allows(&get(1)));
        assert!(!tokens.allows(&get(2)));
        assert!(!tokens.allows(&get(3)));
        assert!(!tokens.allows(&Request::ReadState));
    }

    #[test]
    fn expired_or_foreign_token_is_rejected() {
        let mut tokens = no_tokens();
        let old = token(1, Permission::Get, clock::unix_ms());
        assert!(tokens.add(&old, &identity()).is_err());
        let frame = token(1, Permission::Get, clock::unix_ms() + MINUTE);
        let other = Identity {
            instance: InstanceId(8),
            ..identity()
        };
        assert!(tokens.add(&frame, &other).is_err());
        assert!(!tokens.allows(&get(1)));
    }

    #[test]
    fn token_count_is_bounded() {
        let (mut tokens, until) = (no_tokens(), clock::unix_ms() + MINUTE);
        for sequence in 0..=MAX_TOKENS as u64 {
            tokens
                .add(&token(sequence, Permission::Get, until), &identity())
                .unwrap();
        }
        assert!(tokens.until_ms.len() <= MAX_TOKENS);
        assert!(tokens.allows(&get(MAX_TOKENS as u64)));
    }

    #[test]
    fn tokens_of_all_links_stay_within_their_memory() {
        let shared = SharedMemory::new(200 * TOKEN_BYTES);
        let mut links = Vec::from_iter((0..10).map(|_| Tokens::new(shared.share())));
        let until = clock::unix_ms() + MINUTE;
        for sequence in 0..500 {
            let frame = token(sequence, Permission::Get, until);
            for tokens in &mut links {
                tokens.add(&frame, &identity()).unwrap();
                assert!(tokens.allows(&get(sequence)));
            }
            let kept: usize = links.iter().map(|tokens| tokens.until_ms.len()).sum();
            assert!(kept <= 200 + 10 * MIN_TOKENS, "{kept}");
        }
    }
}
