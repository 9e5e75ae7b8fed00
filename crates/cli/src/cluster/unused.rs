//! Finds settings of a local cache that can have no effect, because it lacks what they apply to.

use std::collections::BTreeSet;

use clap::{Args, Command, FromArgMatches};
use infinicache_cache::Policies;
use infinicache_client::Name;
use infinicache_engine::Code;
use infinicache_node::config::KEEP_FREE_PERCENT;
use infinicache_proxy::config::{GatewayOptions, TierOptions};
use infinicache_store::StoreMetrics;

use super::plan::Plan;

/// Something that a cache may lack, and the flags that apply only to it.
struct Feature {
    is_present: bool,
    /// The flag that adds it.
    added_by: &'static str,
    /// Each flag, and whether its value differs from the default.
    flags: Vec<(&'static str, bool)>,
}

/// Returns a warning for each setting of `plan` that can have no effect.
pub(super) fn warnings(plan: &Plan) -> Vec<String> {
    let mut warnings = Vec::new();
    // The proxy reports an invalid code or policy file.
    if let Ok(code) = Code::new(plan.data, plan.parity)
        && let Ok(policies) = Policies::load(&plan.tiers, code, &StoreMetrics::default())
    {
        warnings.extend(classes_without_nodes(plan, &policies));
        warnings.extend(preloads_without_origin(&plan.tiers, &policies));
    }
    for feature in features(plan).iter().filter(|feature| !feature.is_present) {
        for (flag, _) in feature.flags.iter().filter(|(_, is_set)| *is_set) {
            let added_by = feature.added_by;
            warnings.push(format!("{flag} has no effect without {added_by}"));
        }
    }
    warnings
}

fn features(plan: &Plan) -> [Feature; 6] {
    let Plan { tiers, gateway, .. } = plan;
    let default_tiers = defaults::<TierOptions>();
    let default_gateway = defaults::<GatewayOptions>();
    macro_rules! is_set {
        ($field:ident) => {
            tiers.$field != default_tiers.$field
        };
    }
    let has_mirrored = |sources: &[String]| {
        let mut sources = sources.iter().flat_map(|lines| lines.lines());
        sources.any(is_mirrored)
    };
    [
        Feature {
            is_present: tiers.store.is_some(),
            added_by: "--store",
            flags: vec![
                ("--backup-after", is_set!(backup_after)),
                ("--backup-wait", is_set!(backup_wait)),
                ("--final-backup-timeout", is_set!(final_backup_timeout)),
                ("--store-max-bytes", is_set!(store_max_bytes)),
                ("--store-max-objects", is_set!(store_max_objects)),
                ("--store-bytes-per-second", is_set!(store_bytes_per_second)),
            ],
        },
        Feature {
            is_present: !plan.classes.is_empty(),
            added_by: "--disks",
            flags: vec![
                ("--demote-after", is_set!(demote_after)),
                ("--demotion-wait", is_set!(demotion_wait)),
            ],
        },
        Feature {
            is_present: plan.classes.iter().any(|class| class.directory.is_some()),
            added_by: "--disks",
            flags: vec![(
                "--keep-free-percent",
                plan.keep_free_percent != KEEP_FREE_PERCENT,
            )],
        },
        Feature {
            is_present: !tiers.write_back.is_empty(),
            added_by: "a --bucket with write=back",
            flags: vec![("--final-flush-timeout", is_set!(final_flush_timeout))],
        },
        Feature {
            is_present: gateway.s3.is_enabled(),
            added_by: "--bucket",
            flags: vec![
                (
                    "--s3-port",
                    gateway.s3.s3_port != default_gateway.s3.s3_port,
                ),
                ("--s3-domain", !gateway.s3.s3_domains.is_empty()),
            ],
        },
        Feature {
            is_present: gateway.mirror.mirrors.iter().next().is_some(),
            added_by: "--mirror",
            flags: vec![
                (
                    "--mirror-port",
                    gateway.mirror.mirror_port != default_gateway.mirror.mirror_port,
                ),
                (
                    "--preload of a model or image",
                    has_mirrored(&tiers.preload),
                ),
                (
                    "--preload-pinned of a model or image",
                    has_mirrored(&tiers.preload_pinned),
                ),
            ],
        },
    ]
}

/// Returns the options that an empty command line gives in an empty environment.
fn defaults<Options: Args + FromArgMatches>() -> Options {
    let command = Options::augment_args(Command::new("up")).mut_args(|flag| flag.env(None));
    Options::from_arg_matches(&command.get_matches_from(["up"])).expect("the defaults are valid")
}

/// Returns a warning for each class that a bucket, a mirror or a policy names, but no node has.
fn classes_without_nodes(plan: &Plan, policies: &Policies) -> Vec<String> {
    let policies = policies.all();
    let mut named = BTreeSet::from_iter(policies.iter().filter_map(|policy| policy.class));
    named.retain(|name| !name.is_memory() && plan.classes.iter().all(|it| it.class != *name));
    let warning = |class| {
        format!(
            "class={class} has no effect, because no node has that class: check its spelling, or add \
             nodes with --disks, whose class is disk"
        )
    };
    named.into_iter().map(warning).collect()
}

fn is_mirrored(source: &str) -> bool {
    let name = Name::parse(source.trim());
    matches!(name, Ok(Name::Repository(_) | Name::Image(_)))
}

/// Returns a warning for each source to preload that is no model or image, and has no origin.
fn preloads_without_origin(tiers: &TierOptions, policies: &Policies) -> Vec<String> {
    let values = tiers.preload.iter().chain(&tiers.preload_pinned);
    let sources = values.flat_map(|lines| lines.lines());
    let lacks_origin = |source: &&str| {
        !source.trim().is_empty() && !is_mirrored(source) && !policies.has_origin(source.as_bytes())
    };
    let warning = |source| {
        format!(
            "preloading {source:?} has no effect, because it has no origin: write BUCKET/ or BUCKET/PREFIX, \
             without s3://, for a --bucket that has one"
        )
    };
    sources.filter(lacks_origin).map(warning).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::plan::tests::plan_with;

    fn warnings_for(flags: &str) -> Vec<String> {
        let mut plan = plan_with(flags);
        plan.tiers.extra_policies = plan.gateway.policies();
        plan.tiers.write_back = plan.gateway.s3.write_back();
        warnings(&plan)
    }

    #[test]
    fn setting_gets_a_warning_until_its_feature_is_added() {
        for (setting, feature) in [
            ("--backup-after 1s", "--store /s"),
            ("--final-backup-timeout 1h", "--store /s"),
            ("--final-flush-timeout 1h", "--bucket a=/o,write=back"),
            ("--s3-port 1", "--bucket a"),
            ("--mirror-port 1", "--mirror huggingface"),
            ("--preload-pinned hf://a/b", "--mirror huggingface"),
        ] {
            let (flag, _) = setting.split_once(' ').unwrap();
            let warnings = warnings_for(setting);
            assert!(
                matches!(&warnings[..], [only] if only.starts_with(flag)),
                "{warnings:?}"
            );
            assert_eq!(warnings_for(&format!("{setting} {feature}")), [""; 0]);
        }
    }

    #[test]
    fn preload_needs_an_origin() {
        let count = |source| {
            warnings_for(&format!("--bucket a=s3://o --bucket b --preload {source}")).len()
        };
        assert_eq!(["a/m/", "s3://a/m/", "b/m/", "c/"].map(count), [0, 1, 1, 1]);
    }

    #[test]
    fn class_needs_nodes() {
        assert!(warnings_for("--bucket a,class=dsik")[0].starts_with("class=dsik has no effect"));
        assert_eq!(warnings_for("--bucket a,class=memory"), [""; 0]);
    }
}
