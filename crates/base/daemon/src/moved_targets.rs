//! Keeps log filters working that name modules by their former paths.

/// Former log targets, each with the target that its events got.
type Moves = &'static [(&'static str, &'static str)];

#[rustfmt::skip]
const MOVED: Moves = &[
    ("infinicache_discovery", "infinicache_platform"),
    ("infinicache_proxy", "infinicache_cache"),
    ("infinicache_proxy", "infinicache_redis"),
    ("infinicache_proxy::cache", "infinicache_cache::cache"),
    ("infinicache_proxy::capacity", "infinicache_cache::capacity"),
    ("infinicache_proxy::command::access", "infinicache_redis::acl"),
    ("infinicache_proxy::command::auth", "infinicache_redis::commands::connection::auth"),
    ("infinicache_proxy::command::dispatch", "infinicache_redis::dispatch"),
    ("infinicache_proxy::command::hub", "infinicache_redis::notify"),
    ("infinicache_proxy::command::send", "infinicache_redis::session::send"),
    ("infinicache_proxy::command::session", "infinicache_redis::session"),
    ("infinicache_proxy::policies", "infinicache_cache::policies"),
    ("infinicache_proxy::pool", "infinicache_pool"),
    ("infinicache_proxy::pool::departures", "infinicache_pool::health::departures"),
    ("infinicache_proxy::pool::leader_record", "infinicache_pool::leadership::leader_record"),
    ("infinicache_proxy::pool::lease", "infinicache_pool::leadership::lease"),
    ("infinicache_proxy::pool::observe", "infinicache_pool::platform::observe"),
    ("infinicache_proxy::pool::ping", "infinicache_pool::health::ping"),
    ("infinicache_proxy::pool::pre_vote", "infinicache_pool::leadership::pre_vote"),
    ("infinicache_proxy::pool::prepare_phase", "infinicache_pool::leadership::prepare_phase"),
    ("infinicache_proxy::pool::resignation", "infinicache_pool::leadership::resignation"),
    ("infinicache_proxy::pool::suspicion", "infinicache_pool::health::suspicion"),
    ("infinicache_proxy::pool::ticks", "infinicache_pool::node::ticks"),
    ("infinicache_proxy::pool::wake_attempt", "infinicache_pool::wake::attempt"),
    ("infinicache_proxy::recovery", "infinicache_cache::recovery"),
    ("infinicache_proxy::redis_adapter", "infinicache_redis::stats::observer"),
    ("infinicache_proxy::relay", "infinicache_redis::native::relay"),
    ("infinicache_proxy::server", "infinicache_redis::server"),
    ("infinicache_proxy::tiers", "infinicache_cache::tiers"),
    ("infinicache_proxy::upkeep", "infinicache_cache::maintenance"),
    ("infinicache_proxy::upkeep::repair_queue", "infinicache_cache::repair_queue"),
    ("infinicache_remote::proxy", "infinicache_remote::leader_client"),
    ("infinicache_replica", "infinicache_proxy::replica"),
    ("infinicache_replica::replica", "infinicache_proxy::replica::state"),
];

/// Applies after [`MOVED`], some of whose targets have moved again.
#[rustfmt::skip]
const MOVED_LATER: Moves = &[
    ("infinicache_cache", "infinicache_maintenance"),
    ("infinicache_cache", "infinicache_objects"),
    ("infinicache_cache", "infinicache_parking"),
    ("infinicache_cache", "infinicache_read_through"),
    ("infinicache_cache", "infinicache_transfers"),
    ("infinicache_cache", "infinicache_write_back"),
    ("infinicache_cache::cache", "infinicache_objects::objects"),
    ("infinicache_cache::cache::migration", "infinicache_transfers::migration"),
    ("infinicache_cache::capacity", "infinicache_objects::capacity"),
    ("infinicache_cache::maintenance", "infinicache_maintenance"),
    ("infinicache_cache::maintenance::background", "infinicache_objects::objects::housekeeping"),
    ("infinicache_cache::maintenance::extents", "infinicache_objects::objects::extent_collection"),
    ("infinicache_cache::maintenance::protect", "infinicache_write_back::protect"),
    ("infinicache_cache::origin_source", "infinicache_read_through::origin_source"),
    ("infinicache_cache::repair_queue", "infinicache_maintenance::repair_queue"),
    ("infinicache_cache::tiers", "infinicache_parking"),
    ("infinicache_cache::tiers", "infinicache_read_through"),
    ("infinicache_cache::tiers::jobs", "infinicache_cache::tasks::jobs"),
    ("infinicache_cache::tiers::parking", "infinicache_cache::tasks::sweep"),
    ("infinicache_cache::transfers", "infinicache_transfers"),
    ("infinicache_cache::write_back", "infinicache_write_back"),
    ("infinicache_s3::staging", "infinicache_s3::writes::staging"),
];

/// Applies after [`MOVED_LATER`]. These moved after 0.5.
#[rustfmt::skip]
const MOVED_LAST: Moves = &[
    ("infinicache_parking::demotion", "infinicache_maintenance::classes::demotion"),
    ("infinicache_parking::promotion", "infinicache_maintenance::classes::promotion"),
    ("infinicache_parking::settling", "infinicache_maintenance::classes::settling"),
    ("infinicache_tiers", "infinicache_store"),
    ("infinicache_transfers::migration", "infinicache_maintenance::relocation::rewrite"),
];

/// One directive of a filter: `target[span{field=value}]=level`.
#[derive(Clone, Copy)]
struct Directive<'a> {
    target: &'a str,
    /// The span in brackets, or an empty string.
    span: &'a str,
    /// `=level`, or an empty string.
    level: &'a str,
}

impl<'a> Directive<'a> {
    fn parse(text: &'a str) -> Self {
        let (target, rest) = text.split_at(text.find(['[', '=']).unwrap_or(text.len()));
        let (span, level) = rest.split_at(rest.rfind(']').map_or(0, |at| at + 1));
        Self {
            target,
            span,
            level,
        }
    }

    /// Returns whether this directive applies to `target`. As in `tracing`, any prefix matches.
    fn covers(&self, target: &str) -> bool {
        !self.target.is_empty() && target.starts_with(self.target)
    }
}

/// Returns `filter` with a directive added for the current name of each moved target that it covers.
///
/// The most specific directive still wins, and one that uses a current name is never overridden.
pub(crate) fn expand(filter: &str) -> String {
    let moves = [MOVED, MOVED_LATER, MOVED_LAST];
    moves
        .iter()
        .fold(filter.into(), |filter, moves| follow(moves, &filter))
}

fn follow(moves: Moves, filter: &str) -> String {
    let directives: Vec<_> = filter.split(',').map(Directive::parse).collect();
    let is_former = |it: &Directive| moves.iter().any(|(old, _)| it.covers(old));
    let mut expanded = filter.to_owned();
    for (old, new) in moves {
        for directive in &directives {
            let rivals = || directives.iter().filter(|it| it.span == directive.span);
            let target = if directive.covers(old) {
                let is_closer = |it: &Directive| it.target.len() > directive.target.len();
                if rivals().any(|it| it.covers(old) && is_closer(it)) {
                    continue;
                }
                (*new).to_owned()
            } else if let Some(rest) = directive.target.strip_prefix(old) {
                format!("{new}{rest}")
            } else {
                continue;
            };
            if !rivals().any(|it| it.covers(&target) && !is_former(it)) {
                expanded += &format!(",{target}{}{}", directive.span, directive.level);
            }
        }
    }
    expanded
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use tracing::Level;
    use tracing_subscriber::{EnvFilter, filter::Targets};

    use super::*;

    fn logs_debug(filter: &str, target: &str) -> bool {
        let targets: Targets = filter.parse().unwrap();
        targets.would_enable(target, &Level::DEBUG)
    }

    #[test]
    fn former_and_current_targets_select_the_same_events() {
        let lease = "infinicache_pool::leadership::lease";
        let commit = "infinicache_objects::objects::commit";
        for (filter, expected) in [
            ("info", [false, false]),
            ("infinicache_proxy", [true, true]),
            ("info,infinicache_proxy=debug", [true, true]),
            ("infinicache_proxy::pool=debug", [true, false]),
            ("infinicache_proxy::cache::commit=trace", [false, true]),
            ("debug,infinicache_proxy::pool::lease=off", [false, true]),
            ("infinicache_pool=debug", [true, false]),
            ("infinicache_cache=debug", [false, true]),
            ("debug,infinicache_cache::cache::commit=off", [true, false]),
            (
                "infinicache_cache=debug,infinicache_objects=off",
                [false, false],
            ),
            (
                "infinicache_proxy=debug,infinicache_pool=off",
                [false, true],
            ),
        ] {
            let found = [lease, commit].map(|target| logs_debug(&expand(filter), target));
            assert_eq!(found, expected, "{filter}");
        }
    }

    #[test]
    fn span_directives_keep_their_span() {
        let expanded = expand("warn,infinicache_proxy::pool[wake{node=node-1}]=debug");
        assert!(expanded.contains(",infinicache_pool[wake{node=node-1}]=debug"));
        EnvFilter::builder().parse(expanded).unwrap();
    }

    proptest! {
        #[test]
        fn moved_modules_log_as_before(
            chosen in prop::collection::btree_map(
                prop::sample::select(MOVED).prop_map(|(old, _)| old),
                prop::sample::select(&["off", "info", "debug"][..]),
                1..5,
            ),
        ) {
            let directives: Vec<_> = chosen.iter().map(|(old, level)| format!("{old}={level}")).collect();
            let filter = directives.join(",");
            // These moved below another target, whose directives now cover them too.
            let is_nested = |new: &str| new.contains("::replica") || new.ends_with("::send");
            for (old, new) in MOVED.iter().filter(|(_, new)| !is_nested(new)) {
                prop_assert_eq!(logs_debug(&follow(MOVED, &filter), new), logs_debug(&filter, old), "{}", old);
            }
        }

        #[test]
        fn modules_that_moved_later_log_as_before(
            (old, new) in prop::sample::select([MOVED_LATER, MOVED_LAST].concat()),
            is_on in any::<bool>(),
        ) {
            let filter = if is_on { format!("off,{old}=debug") } else { format!("debug,{old}=off") };
            prop_assert_eq!(logs_debug(&expand(&filter), new), is_on);
        }

        #[test]
        fn any_filter_is_kept_as_a_prefix(filter in r"(infinicache_proxy|::pool|[\[\]=,{}é]|debug){0,8}") {
            prop_assert!(expand(&filter).starts_with(&filter));
        }
    }
}
