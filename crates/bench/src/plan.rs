//! Runs a series of workloads on one target, or on two targets in alternating rounds.

use std::{
    thread,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use crate::{
    compare::{Ratio, Round, compare},
    keys::Keys,
    memory::Memory,
    session::{SessionError, TargetSession},
    tally::Tally,
    target::Target,
    value::Pattern,
    workload::{OutOfBounds, Workload, check_range},
};

/// Maximum number of workloads in a plan.
const MAX_WORKLOADS: u64 = 100;

/// A benchmark plan.
#[derive(Clone, Debug)]
pub struct Plan {
    /// One target, or two to compare.
    pub targets: Vec<Target>,
    /// The workloads to run on each target.
    pub workloads: Vec<Workload>,
    /// Number of times each workload is measured on each target.
    pub rounds: u64,
    /// How long to run each workload on each target before its first measurement.
    pub warm_up: Duration,
    /// Number of times that every key is read before the warm-up.
    pub warm_up_reads: u64,
    /// Earliest start of the first round, since the Unix epoch.
    pub start_at: Duration,
    /// If false, the keys are not set first, because an earlier run has kept them.
    pub fill: bool,
    /// Number of load generator threads. See [`TargetSession::open`].
    pub threads: Option<usize>,
    /// Prefix of all key names.
    pub prefix: String,
    /// If true, the keys are not deleted afterwards.
    pub keep: bool,
}

/// An error that prevents a plan from running.
#[derive(Debug, thiserror::Error)]
pub enum PlanError {
    /// A parameter is out of range.
    #[error(transparent)]
    OutOfBounds(#[from] OutOfBounds),
    /// A workload uses a feature that the protocol of a target lacks.
    #[error("{0} does not support {1}")]
    Unsupported(Box<Target>, &'static str),
    /// A target cannot be used.
    #[error(transparent)]
    Session(#[from] SessionError),
    /// The target rejected every key, so there is nothing to read.
    #[error("{0}: none of its keys could be set: {1}")]
    Fill(Box<Target>, String),
}

/// The results of one workload.
#[derive(Clone, Debug)]
pub struct Measured {
    /// The workload that was run.
    pub workload: Workload,
    /// The results of each target in each round, in the order measured.
    pub rounds: Vec<Round>,
    /// For each target, the results of setting the keys beforehand and deleting them afterwards.
    pub setup_and_cleanup: Vec<Tally>,
    /// Each target's reported memory use after the keys were set.
    pub memory: Vec<Memory>,
    /// The comparison of the targets, if there are two.
    pub ratios: Vec<Ratio>,
}

impl Measured {
    /// Returns the sum of all rounds of a target.
    pub fn total(&self, target: usize) -> Round {
        let mut total = Round {
            target,
            took: Duration::ZERO,
            tally: Tally::default(),
        };
        for round in self.rounds.iter().filter(|round| round.target == target) {
            total.took += round.took;
            total.tally.merge(&round.tally);
        }
        total
    }

    /// Returns the number of failed requests on all targets, including setup and cleanup.
    pub fn failures(&self) -> u64 {
        let tallies = self
            .rounds
            .iter()
            .map(|round| &round.tally)
            .chain(&self.setup_and_cleanup);
        tallies.map(Tally::failures).sum()
    }
}

impl Plan {
    /// Checks that all parameters are within their limits.
    ///
    /// # Errors
    ///
    /// Returns the first limit that is violated.
    pub fn check(&self) -> Result<(), OutOfBounds> {
        check_range(
            "the number of workloads",
            self.workloads.len() as u64,
            1,
            MAX_WORKLOADS,
        )?;
        check_range("the number of rounds", self.rounds, 1, 1_000)?;
        check_range("the number of threads", self.threads.unwrap_or(1), 1, 256)?;
        check_range("the number of warm-up reads", self.warm_up_reads, 0, 100)?;
        let delay = self.delay().as_secs();
        check_range("the time until the start in seconds", delay, 0, 86_400)?;
        check_range("the prefix length", self.prefix.len(), 1, 200)?;
        check_range(
            "the warm-up in seconds",
            self.warm_up.as_secs_f64(),
            0.0,
            3_600.0,
        )?;
        self.workloads.iter().try_for_each(Workload::check)
    }

    /// Runs the plan, passing progress messages to `progress`.
    ///
    /// # Errors
    ///
    /// Fails if a parameter is out of range, or if a target is unreachable or rejects every key.
    /// Other failed requests are counted and are not errors.
    pub fn run(&self, mut progress: impl FnMut(String)) -> Result<Vec<Measured>, PlanError> {
        self.check()?;
        for target in &self.targets {
            if let Some(feature) = self.workloads.iter().find_map(|it| unsupported(target, it)) {
                return Err(PlanError::Unsupported(Box::new(target.clone()), feature));
            }
        }
        let largest = self.workloads.iter().map(Workload::largest).max();
        let pattern = Pattern::up_to(largest.unwrap_or(0));
        let measure = |workload| self.measure(workload, &pattern, &mut progress);
        self.workloads.iter().map(measure).collect()
    }

    fn measure(
        &self,
        workload: &Workload,
        pattern: &Pattern,
        progress: &mut impl FnMut(String),
    ) -> Result<Measured, PlanError> {
        progress(workload.describe());
        let mut sessions = Vec::new();
        let mut fills = Vec::new();
        let mut memory = Vec::new();
        for target in &self.targets {
            let keys = Keys::new(&self.prefix);
            let mut session = TargetSession::open(
                target,
                self.threads,
                workload.connections,
                workload.timeout,
                keys,
                pattern.clone(),
            )?;
            let mut setup = Tally::default();
            if self.fill {
                progress(format!("  {target}: setting {} keys", workload.key_count()));
                setup = session.fill(workload)?;
                if setup.succeeded() == 0 {
                    let why = setup.failed.into_keys().next().unwrap_or_default();
                    return Err(PlanError::Fill(Box::new(target.clone()), why));
                }
            }
            for _ in 0..self.warm_up_reads {
                setup.merge(&session.read_all(workload)?);
            }
            fills.push(setup);
            memory.push(session.memory(target, workload.timeout));
            sessions.push(session);
        }
        let mut rounds = Vec::new();
        for number in 0..self.rounds {
            for target in self.order(number) {
                let session = &mut sessions[target];
                if number == 0 && !self.warm_up.is_zero() {
                    let duration = self.warm_up;
                    session.measure(&Workload {
                        duration,
                        ..workload.clone()
                    })?;
                }
                thread::sleep(self.delay());
                let (took, tally) = session.measure(workload)?;
                let round = Round {
                    target,
                    took,
                    tally,
                };
                progress(format!("  {}", self.line(number, &round)));
                rounds.push(round);
            }
        }
        if !self.keep {
            for (session, tally) in sessions.iter_mut().zip(&mut fills) {
                tally.merge(&session.delete(workload.key_count())?);
            }
        }
        Ok(Measured {
            workload: workload.clone(),
            ratios: compare(&rounds),
            rounds,
            setup_and_cleanup: fills,
            memory,
        })
    }

    /// Returns the time that remains until [`Plan::start_at`].
    fn delay(&self) -> Duration {
        let now = SystemTime::now().duration_since(UNIX_EPOCH);
        self.start_at.saturating_sub(now.unwrap_or_default())
    }

    /// Returns the order of the targets in a round. It alternates, since order may affect results.
    fn order(&self, number: u64) -> Vec<usize> {
        let mut order: Vec<usize> = (0..self.targets.len()).collect();
        if number % 2 == 1 {
            order.reverse();
        }
        order
    }

    fn line(&self, number: u64, round: &Round) -> String {
        let seconds = round.took.as_secs_f64();
        format!(
            "round {}: {}: {:.0} requests/s, {:.3} GB/s, {} failed",
            number + 1,
            self.targets[round.target],
            round.tally.succeeded() as f64 / seconds,
            round.tally.bytes() as f64 / seconds / 1e9,
            round.tally.failures(),
        )
    }
}

/// Returns a feature that `workload` uses and the protocol of `target` lacks.
fn unsupported(target: &Target, workload: &Workload) -> Option<&'static str> {
    let (style, is_http) = (workload.style, matches!(target, Target::Http(_)));
    let is_s3 = matches!(target, Target::Http(endpoint) if endpoint.is_s3);
    [
        (is_http && workload.pipeline > 1, "pipelines"),
        (is_http && style.batch > 1, "batches"),
        (!is_http && style.range.is_some(), "ranges"),
        (!is_s3 && style.multipart.is_some(), "multipart uploads"),
    ]
    .into_iter()
    .find_map(|(is_missing, feature)| is_missing.then_some(feature))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workload::tests::small;

    fn plan() -> Plan {
        Plan {
            targets: vec![
                "redis://127.0.0.1:1".parse().unwrap(),
                "redis://127.0.0.1:2".parse().unwrap(),
            ],
            workloads: vec![small()],
            rounds: 3,
            warm_up: Duration::ZERO,
            warm_up_reads: 0,
            start_at: Duration::ZERO,
            fill: true,
            threads: None,
            prefix: "bench:".into(),
            keep: false,
        }
    }

    #[test]
    fn target_order_alternates() {
        let orders = [0, 1, 2].map(|number| plan().order(number));
        assert_eq!(orders, [[0, 1], [1, 0], [0, 1]]);
    }

    #[test]
    fn invalid_plan_is_rejected_before_running() {
        let refused = |change: fn(&mut Plan)| {
            let mut plan = plan();
            change(&mut plan);
            matches!(
                plan.run(|_| panic!("an invalid plan started running")),
                Err(PlanError::OutOfBounds(_))
            )
        };
        assert!(refused(|plan| plan.rounds = 0));
        assert!(refused(|plan| plan.rounds = 1_001));
        assert!(refused(|plan| plan.workloads.clear()));
        assert!(refused(|plan| plan.workloads = vec![small(); 101]));
        assert!(refused(|plan| plan.workloads[0].rate = Some(f64::INFINITY)));
        assert!(refused(|plan| plan.threads = Some(0)));
        assert!(refused(|plan| plan.start_at = Duration::MAX));
        assert!(refused(|plan| plan.prefix.clear()));
        assert!(refused(|plan| plan.warm_up = Duration::MAX));
    }

    #[test]
    fn features_of_other_protocols_are_rejected() {
        let mut plan = plan();
        plan.workloads[0].style.range = Some(1);
        let error = plan.run(|_| {}).unwrap_err().to_string();
        assert_eq!(error, "redis://127.0.0.1:1 does not support ranges");
        plan.targets = vec!["http://127.0.0.1:1/a".parse().unwrap()];
        plan.workloads[0].pipeline = 2;
        let error = plan.run(|_| {}).unwrap_err().to_string();
        assert_eq!(error, "http://127.0.0.1:1/a/ does not support pipelines");
    }

    #[test]
    fn connect_error_names_the_target() {
        let error = plan().run(|_| {}).unwrap_err().to_string();
        assert_eq!(error, "cannot connect to redis://127.0.0.1:1");
    }
}
