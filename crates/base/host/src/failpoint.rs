//! Fail points, which let a simulation disable a protocol rule to confirm that the checks notice.
//!
//! A check is worthless if it also passes for a broken protocol. Each rule that the protocol relies
//! on therefore has a fail point where the code enforces it.

/// Returns whether the simulation has disabled `rule`. Always false without the `simulation`
/// feature.
#[inline]
#[must_use]
pub fn fail_point(rule: &'static str) -> bool {
    #[cfg(feature = "simulation")]
    return crate::simulation::is_rule_disabled(rule);
    #[cfg(not(feature = "simulation"))]
    {
        let _ = rule;
        false
    }
}

/// Marks a point where a stall could expose a race, so a simulation stalls here more often. `next`
/// names the step that follows. Does nothing without the `simulation` feature.
#[inline]
pub async fn stall_point(next: &'static str) {
    #[cfg(feature = "simulation")]
    crate::simulation::stall(next).await;
    #[cfg(not(feature = "simulation"))]
    let _ = next;
}

/// Marks a point where a directed simulation can block tasks, but injects no random stalls. Does
/// nothing without the `simulation` feature.
#[inline]
pub async fn sync_point(next: &'static str) {
    #[cfg(feature = "simulation")]
    crate::simulation::wait_at_barrier(next).await;
    #[cfg(not(feature = "simulation"))]
    let _ = next;
}
