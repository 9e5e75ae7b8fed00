//! Tracks which members have completed their chunks during a commit.

/// The members' replies to the `Finish` requests of one write.
#[derive(Debug)]
pub struct FinishQuorum {
    answers: Vec<Option<bool>>,
}

impl FinishQuorum {
    /// Creates a quorum that awaits a reply from each of `width` members.
    pub fn new(width: usize) -> Self {
        Self {
            answers: vec![None; width],
        }
    }

    /// Records a member's reply: whether its chunk is complete.
    pub fn record_reply(&mut self, index: u8, complete: bool) {
        self.answers[usize::from(index)] = Some(complete);
    }

    /// Returns the chunks whose members have not replied.
    pub fn unanswered(&self) -> impl Iterator<Item = u8> {
        self.indexes_where(|answer| answer.is_none())
    }

    /// Returns the chunks that are not known to be complete.
    pub fn incomplete(&self) -> Vec<u8> {
        self.indexes_where(|answer| answer != Some(true)).collect()
    }

    fn indexes_where(&self, predicate: impl Fn(Option<bool>) -> bool) -> impl Iterator<Item = u8> {
        let answers = (0u8..).zip(&self.answers);
        answers.filter_map(move |(index, answer)| predicate(*answer).then_some(index))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn complete_once_all_members_finish() {
        let mut quorum = FinishQuorum::new(3);
        for index in 0..3 {
            assert_eq!(quorum.unanswered().count(), 3 - usize::from(index));
            quorum.record_reply(index, true);
        }
        assert!(quorum.unanswered().next().is_none());
        assert!(quorum.incomplete().is_empty());
    }

    #[test]
    fn unanswered_chunks_are_incomplete() {
        let mut quorum = FinishQuorum::new(4);
        quorum.record_reply(0, true);
        quorum.record_reply(3, true);
        assert_eq!(quorum.incomplete(), [1, 2]);
        assert_eq!(quorum.unanswered().collect::<Vec<_>>(), [1, 2]);
    }

    #[test]
    fn rejected_chunk_is_incomplete_but_answered() {
        let mut quorum = FinishQuorum::new(2);
        quorum.record_reply(0, false);
        quorum.record_reply(1, true);
        assert_eq!(quorum.incomplete(), [0]);
        assert_eq!(quorum.unanswered().count(), 0);
    }
}
