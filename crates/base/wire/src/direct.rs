//! How a link from node to node, or from client to node, begins.
//!
//! ```text
//!  the caller                                       the node
//!    |------ Call: whom I want, my epoch, my nonce --->|
//!    |<----- Answer: who I am, my nonce, proof --------|
//!    |------ Seal: proof ----------------------------->|
//!    |------ Put, Get, ... --------------------------->|
//! ```
//!
//! Both prove that they know the pool's secret, over both nonces, so neither
//! proof can be used again. The epoch is that of the proxy by whose order the units
//! come: a node that follows a later one begins no chunk for it. Requests may follow the Seal at once: a node that
//! does not believe it closes the link.

use serde::{Deserialize, Serialize, de::DeserializeOwned};

use crate::{
    frame::{Frame, FrameError, Header, Kind},
    id::InstanceId,
    protocol::{LaterFields, Protocols, claims},
    secret::Secret,
};

/// Most bytes of each of the documents: neither side has proved anything yet.
pub const MAX_DOCUMENT: usize = 512;

/// A random number that is used once.
pub type Nonce = [u64; 2];

/// What the dialling side says first.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DirectCall {
    /// The versions of the protocol that they speak.
    pub protocols: Protocols,
    /// The process that they want.
    pub instance: InstanceId,
    /// The epoch of the proxy that they follow.
    pub epoch: u64,
    /// Theirs.
    pub nonce: Nonce,
    /// Fields of later versions.
    #[serde(flatten)]
    pub later: LaterFields,
}

/// What the node answers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DirectAnswer {
    /// The version of the protocol that both speak from now on.
    pub protocol: u16,
    /// The process that it is.
    pub instance: InstanceId,
    /// Its own.
    pub nonce: Nonce,
    /// Proof of the secret.
    pub proof: String,
}

/// What the dialling side says last.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DirectProof {
    /// Proof of the secret.
    pub proof: String,
}

/// Why a direct link does not come about.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DirectRefused {
    /// The other side speaks other versions.
    #[error("{0}, this is {ours}", ours = Protocols::OURS)]
    Protocol(Protocols),
    /// Another process than the one that was wanted.
    #[error("instance {found} where {wanted} was wanted")]
    OtherInstance {
        /// Who was wanted.
        wanted: InstanceId,
        /// Who is there.
        found: InstanceId,
    },
    /// The other side does not know the secret.
    #[error("no proof of the secret")]
    Forged,
}

impl DirectCall {
    /// A call for `instance` by one who follows a proxy of `epoch`.
    pub fn new(instance: InstanceId, epoch: u64, nonce: Nonce) -> Self {
        Self {
            protocols: Protocols::OURS,
            instance,
            epoch,
            nonce,
            later: LaterFields::new(),
        }
    }

    /// The document as a frame.
    pub fn to_frame(&self) -> Frame {
        to_frame(self)
    }

    /// Reads it off a frame.
    ///
    /// # Errors
    ///
    /// If the frame is of another kind, or its payload no such document.
    pub fn from_frame(frame: &Frame) -> Result<Self, FrameError> {
        from_frame(frame)
    }

    /// What `instance` answers.
    ///
    /// # Errors
    ///
    /// If it is not the one that was called, or cannot understand the caller.
    pub fn answer(
        &self,
        instance: InstanceId,
        nonce: Nonce,
        secret: &Secret,
    ) -> Result<DirectAnswer, DirectRefused> {
        self.check(instance)?;
        let protocol = self.protocols.common(Protocols::OURS);
        let protocol = protocol.ok_or(DirectRefused::Protocol(self.protocols))?;
        let proof = secret.prove("direct answer", &[&said(self, protocol, nonce)]);
        Ok(DirectAnswer {
            protocol,
            instance,
            nonce,
            proof,
        })
    }

    /// What is said last to the node that gave `answer`.
    ///
    /// # Errors
    ///
    /// If they are not to be spoken to.
    pub fn seal(
        &self,
        answer: &DirectAnswer,
        secret: &Secret,
    ) -> Result<DirectProof, DirectRefused> {
        self.check(answer.instance)?;
        let protocol = answer.protocol;
        if !Protocols::OURS.contains(protocol) {
            return Err(DirectRefused::Protocol((protocol, protocol).into()));
        }
        let said = said(self, protocol, answer.nonce);
        if secret.verify("direct answer", &[&said], &answer.proof) {
            Ok(DirectProof {
                proof: secret.prove("direct seal", &[&said]),
            })
        } else {
            Err(DirectRefused::Forged)
        }
    }

    fn check(&self, found: InstanceId) -> Result<(), DirectRefused> {
        let wanted = self.instance;
        if found == wanted {
            Ok(())
        } else {
            Err(DirectRefused::OtherInstance { wanted, found })
        }
    }
}

impl DirectAnswer {
    /// The document as a frame.
    pub fn to_frame(&self) -> Frame {
        to_frame(self)
    }

    /// Reads it off a frame.
    ///
    /// # Errors
    ///
    /// If the frame is of another kind, or its payload no such document.
    pub fn from_frame(frame: &Frame) -> Result<Self, FrameError> {
        from_frame(frame)
    }
}

impl DirectProof {
    /// Checks it at the side that gave `answer` to `call`.
    ///
    /// # Errors
    ///
    /// If it was not made with the secret, for these two.
    pub fn check(
        &self,
        call: &DirectCall,
        answer: &DirectAnswer,
        secret: &Secret,
    ) -> Result<(), DirectRefused> {
        let said = said(call, answer.protocol, answer.nonce);
        let is_genuine = secret.verify("direct seal", &[&said], &self.proof);
        is_genuine.then_some(()).ok_or(DirectRefused::Forged)
    }

    /// The document as a frame.
    pub fn to_frame(&self) -> Frame {
        to_frame(self)
    }

    /// Reads it off a frame.
    ///
    /// # Errors
    ///
    /// If the frame is of another kind, or its payload no such document.
    pub fn from_frame(frame: &Frame) -> Result<Self, FrameError> {
        from_frame(frame)
    }
}

/// All that is proved: the call, and what answers it.
fn said(call: &DirectCall, protocol: u16, nonce: Nonce) -> Vec<u8> {
    claims(&(call, protocol, nonce))
}

fn to_frame(document: &impl Serialize) -> Frame {
    let document = serde_json::to_vec(document).expect("plain data has a JSON form");
    Frame::new(Header::of(Kind::Direct), document.into())
}

fn from_frame<T: DeserializeOwned>(frame: &Frame) -> Result<T, FrameError> {
    if frame.header.kind != Kind::Direct {
        return Err(FrameError::Unexpected(frame.header.kind));
    }
    if frame.payload.len() > MAX_DOCUMENT {
        return Err(FrameError::Malformed(Kind::Direct));
    }
    serde_json::from_slice(&frame.payload).map_err(|_| FrameError::Malformed(Kind::Direct))
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODE: InstanceId = InstanceId(7);
    const EPOCH: u64 = 3;

    fn secret(text: &str) -> Secret {
        Secret::new(text.as_bytes()).unwrap()
    }

    fn ours() -> Secret {
        secret("0123456789abcdef")
    }

    #[test]
    fn two_who_know_the_secret_believe_each_other() {
        let call = DirectCall::new(NODE, EPOCH, [u64::MAX, 2]);
        let call = DirectCall::from_frame(&call.to_frame()).unwrap();
        let answer = call.answer(NODE, [3, 4], &ours()).unwrap();
        let answer = DirectAnswer::from_frame(&answer.to_frame()).unwrap();
        let seal = call.seal(&answer, &ours()).unwrap();
        let seal = DirectProof::from_frame(&seal.to_frame()).unwrap();
        assert_eq!(seal.check(&call, &answer, &ours()), Ok(()));
    }

    #[test]
    fn neither_side_believes_a_peer_that_does_not_know_it() {
        let theirs = secret("fedcba9876543210");
        let call = DirectCall::new(NODE, EPOCH, [1, 2]);
        let forged = call.answer(NODE, [3, 4], &theirs).unwrap();
        assert_eq!(call.seal(&forged, &ours()), Err(DirectRefused::Forged));
        let answer = call.answer(NODE, [3, 4], &ours()).unwrap();
        let echo = DirectProof {
            proof: answer.proof.clone(),
        };
        assert_eq!(
            echo.check(&call, &answer, &ours()),
            Err(DirectRefused::Forged)
        );
    }

    #[test]
    fn no_proof_can_be_used_again() {
        let call = DirectCall::new(NODE, EPOCH, [1, 2]);
        let answer = call.answer(NODE, [3, 4], &ours()).unwrap();
        let seal = call.seal(&answer, &ours()).unwrap();
        let later = call.answer(NODE, [5, 6], &ours()).unwrap();
        assert_eq!(
            seal.check(&call, &later, &ours()),
            Err(DirectRefused::Forged)
        );
        let other_epoch = DirectCall { epoch: 4, ..call };
        assert_eq!(
            seal.check(&other_epoch, &answer, &ours()),
            Err(DirectRefused::Forged)
        );
        let another = DirectCall::new(NODE, EPOCH, [8, 9]);
        assert_eq!(another.seal(&answer, &ours()), Err(DirectRefused::Forged));
    }

    #[test]
    fn the_refusal_distinguishes_another_process_from_another_version() {
        let call = DirectCall::new(NODE, EPOCH, [1, 2]);
        let (wanted, found) = (NODE, InstanceId(8));
        let other = DirectRefused::OtherInstance { wanted, found };
        assert_eq!(call.answer(found, [3, 4], &ours()), Err(other));
        let protocols = Protocols::from((98, 99));
        let newer = DirectCall { protocols, ..call };
        let refused = newer.answer(NODE, [3, 4], &ours());
        assert_eq!(refused, Err(DirectRefused::Protocol(protocols)));
    }

    #[test]
    fn what_is_no_such_document_is_refused() {
        let of = |kind, text: String| Frame::new(Header::of(kind), text.into());
        let malformed = Err(FrameError::Malformed(Kind::Direct));
        assert_eq!(
            DirectProof::from_frame(&of(Kind::Direct, "{".into())),
            malformed
        );
        let long = format!("{{\"proof\":\"{}\"}}", "x".repeat(MAX_DOCUMENT));
        assert_eq!(DirectProof::from_frame(&of(Kind::Direct, long)), malformed);
        let unexpected = Err(FrameError::Unexpected(Kind::Put));
        assert_eq!(
            DirectProof::from_frame(&of(Kind::Put, "{}".into())),
            unexpected
        );
    }
}
