//! Authenticates another process of the pool.
//!
//! ```text
//! IC.PEER [proof]
//! ```
//!
//! A process that knows the pool secret may act as a front without logging in as a user. The proxy
//! sends it a challenge, and it responds with a [proof](infinicache_wire::front::prove). On an
//! encrypted link, the proxy then proves the secret too.

use bytes::Bytes;
use infinicache_host::random;
use infinicache_wire::{Secret, front};
use redis_protocol::resp2::types::BytesFrame;

use super::{
    super::error_reply::{Answer, ErrorReply},
    transport::Transport,
};
use crate::session::reply::{bulk, ok};

const REFUSED: ErrorReply = ErrorReply::text("WRONGPASS invalid proof of the pool secret");

/// The state of a connection's proof that it knows the pool secret.
#[derive(Debug, Default)]
pub(crate) struct Proof {
    challenge: Option<String>,
    pub(crate) is_given: bool,
    /// True if the connection is served only after a valid proof.
    pub(super) is_needed: bool,
    pub(crate) transport: Transport,
}

impl Proof {
    /// Returns whether a proof is required and has not been given yet.
    pub(super) fn is_missing(&self) -> bool {
        self.is_needed && !self.is_given
    }

    /// Returns a new challenge if `given` is `None`. Otherwise verifies it against the last
    /// challenge.
    pub(super) fn challenge_or_verify(&mut self, secret: &Secret, given: Option<&Bytes>) -> Answer {
        self.transport.check_peer()?;
        let Some(given) = given else {
            return self.challenge();
        };
        let challenge = self.challenge.take().ok_or(REFUSED)?;
        let given = str::from_utf8(given).map_err(|_| REFUSED)?;
        let binding = self.transport.binding();
        let secret = &secret.bound_to(binding);
        if !front::verify_proof(secret, challenge.as_bytes(), given) {
            return Err(REFUSED);
        }
        self.is_given = true;
        self.transport.count_peer();
        Ok(binding.map_or_else(ok, |_| bulk(&front::prove_leader(secret))))
    }

    fn challenge(&mut self) -> Result<BytesFrame, ErrorReply> {
        let mut bytes = [0; 16];
        let text = "ERR failed to generate a random challenge";
        random::fill(&mut bytes).map_err(|_| ErrorReply::text(text))?;
        let challenge: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
        let answer = bulk(&challenge);
        self.challenge = Some(challenge);
        Ok(answer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn proof_is_valid_once_for_its_own_challenge() {
        let secret = Secret::new(b"the secret of the pool").unwrap();
        let mut proof = Proof::default();
        let challenge = |proof: &mut Proof| match proof.challenge_or_verify(&secret, None) {
            Ok(BytesFrame::BulkString(challenge)) => challenge,
            other => panic!("{other:?}"),
        };
        let first = challenge(&mut proof);
        let given = Bytes::from(front::prove(&secret, &first));
        assert!(
            proof
                .challenge_or_verify(&secret, Some(&"nonsense".into()))
                .is_err()
        );
        assert!(
            proof.challenge_or_verify(&secret, Some(&given)).is_err(),
            "challenge was reused"
        );
        assert_ne!(challenge(&mut proof), first);
        assert!(proof.challenge_or_verify(&secret, Some(&given)).is_err());
        assert!(!proof.is_given);
        let second = challenge(&mut proof);
        let given = Bytes::from(front::prove(&secret, &second));
        assert!(proof.challenge_or_verify(&secret, Some(&given)).is_ok() && proof.is_given);
    }
}
