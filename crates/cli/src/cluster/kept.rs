//! Refuses to start a cache whose quotas with `evict=never` cannot be honored.

use anyhow::{Result, ensure};
use infinicache_cache::Policies;
use infinicache_engine::Code;
use infinicache_policy::kept::room;
use infinicache_store::StoreMetrics;

use super::plan::Plan;
use crate::{exit::ExitReason, human};

pub(super) fn check(plan: &Plan) -> Result<()> {
    let code = Code::new(plan.data, plan.parity)?;
    // The proxy reports an invalid policy file.
    let policies = Policies::load(&plan.tiers, code, &StoreMetrics::default());
    let reserved = policies.map_or(0, |it| it.reserved_bytes());
    let classes = plan.classes.iter().map(|it| (it.nodes, it.size));
    let classes = classes.chain([(plan.nodes, plan.memory)]);
    let room: u64 = classes
        .map(|(nodes, size)| room(vec![size.0; nodes], code))
        .sum();
    let advice = match plan.classes.iter().min_by_key(|class| class.class) {
        Some(class) => format!("raise {}", class.flag()),
        None => format!(
            "raise --memory or --nodes, or set --capacity {}MiB",
            reserved.div_ceil(1 << 20)
        ),
    };
    ensure!(
        reserved <= room,
        ExitReason::Invalid(format!(
            "the quotas with evict=never add up to {}, but only {} fit after the loss of {}: \
             lower them, or {advice}",
            human::bytes(reserved),
            human::bytes(room),
            human::count(plan.parity, "node"),
        ))
    );
    Ok(())
}
