//! Refuses a plan after which a loader would take parts of two versions of a model. It only reads, and it blocks.
//!
//! A model consists of the weights of one [`Family`], and the configuration in their directory.

use std::collections::BTreeSet;

use super::{
    indexes::Indexes,
    plan::{Goal, Plan, Survey},
    save_rules::names::save_of,
    tree::{Found, parents, split},
    weights::{Family, is_configuration, is_index, may_be_weights, may_have_tensors},
};
use crate::error::Error;

/// The problem of a file that has to stay, although it belongs to another version or model.
const STALE: &str =
    "could be loaded with the source's files, or instead of them: delete it, or see --delete";

/// The problem of edited weights.
const EDITED: &str = "has been edited, and its model has changed in the source: \
    move it away or delete it, to get the source's";

/// Returns the plan for `goal`, if it keeps each model at one version.
///
/// # Errors
///
/// Fails like [`Plan::new`], and if a file that must stay would be loaded with files of another version.
pub(super) fn checked_plan(goal: &Goal) -> Result<Plan, Error> {
    let (plan, mut survey) = Plan::new(goal)?;
    check(&plan, &mut survey)?;
    Ok(plan)
}

/// Checks that no file which stays would be loaded with those that change, or instead of them.
fn check(plan: &Plan, survey: &mut Survey<'_>) -> Result<(), Error> {
    let rivals = find_rivals(plan, survey)?;
    let edited = Vec::from_iter(plan.edited.iter().filter(|name| may_be_weights(name)));
    // No index names the generated shards of another save.
    let retained =
        Vec::from_iter(plan.retained.iter().filter(|name| {
            is_configuration(name) || may_be_weights(name) && save_of(name).is_none()
        }));
    let staying = rivals.iter().map(|rival| &rival.name);
    let staying = staying.chain(edited.iter().chain(&retained).copied());
    let directories = BTreeSet::from_iter(staying.flat_map(|name| parents(name)));
    if directories.is_empty() {
        return Ok(());
    }

    let goal = survey.goal;
    let recorded = plan.record.files.keys();
    let names = recorded.filter(|name| directories.contains(split(name).0) && is_index(name));
    let local = survey.tree.as_mut().map(|tree| Indexes::read(tree, names));
    let models = Models {
        local: local.unwrap_or_default(),
        source: &goal.indexes,
    };
    let changes = Changes::new(plan, &models);

    for name in edited {
        let families = models.families_of(name);
        let is_unlisted = goal.manifest.find(name).is_none();
        let mixes = |family| {
            plan.outdated.contains(name)
                || changes.replaces_part_of(family)
                || is_unlisted && changes.arriving.contains(family)
        };
        if families.iter().any(mixes) {
            return Err(survey.refusal(name, EDITED));
        }
    }
    // The source does not list these, perhaps only because it has evicted them. So their version is unknown.
    for name in retained {
        let mixes = if is_configuration(name) {
            changes.directories.contains(split(name).0)
        } else {
            let mixes =
                |family| changes.replaces_part_of(family) || changes.arriving.contains(family);
            models.families_of(name).iter().any(mixes)
        };
        if mixes {
            return Err(survey.refusal(name, STALE));
        }
    }
    if rivals.is_empty() {
        return Ok(());
    }
    let recorded = plan.record.files.keys();
    let fetched = BTreeSet::from_iter(recorded.flat_map(|name| models.families_of(name)));
    let wanted = goal.manifest.files.iter().map(|file| &file.name);
    let tensors = wanted.filter(|name| may_have_tensors(name));
    let with_tensors = BTreeSet::from_iter(tensors.flat_map(|name| models.families_of(name)));
    for Rival { name, family } in rivals {
        // Weights that a user has saved over fetched ones are an edit, which stays as long as the model does.
        let is_edit = !plan.record.files.contains_key(&name) && fetched.contains(&family);
        if changes.arriving.contains(&family) && !is_edit
            || changes.replaces_part_of(&family) && with_tensors.contains(&family)
        {
            return Err(survey.refusal(&name, STALE));
        }
    }
    Ok(())
}

/// An entry point that stays, although the goal has another one for the same weights.
struct Rival {
    name: String,
    /// The family of the goal's weights.
    family: Family,
}

fn find_rivals(plan: &Plan, survey: &mut Survey<'_>) -> Result<Vec<Rival>, Error> {
    let mut rivals = Vec::new();
    if plan.arrivals.is_empty() && plan.departures.is_empty() {
        return Ok(rivals);
    }
    let goal = survey.goal;
    let wanted = goal.manifest.files.iter();
    let families = wanted.flat_map(|file| goal.indexes.families_of(&file.name));
    for family in BTreeSet::from_iter(families) {
        for name in family.rivals() {
            if goal.manifest.find(&name).is_none()
                && !plan.departures.contains_key(&name)
                && survey.look(&name)? != Found::Nothing
            {
                let family = family.clone();
                rivals.push(Rival { name, family });
            }
        }
    }
    Ok(rivals)
}

/// The indexes of both versions.
struct Models<'a> {
    local: Indexes,
    source: &'a Indexes,
}

impl Models<'_> {
    fn families_of(&self, name: &str) -> BTreeSet<Family> {
        &self.local.families_of(name) | &self.source.families_of(name)
    }
}

/// The models that a plan changes.
#[derive(Default)]
struct Changes {
    /// The families that get a file.
    arriving: BTreeSet<Family>,
    /// The families of which a file is replaced or removed.
    departing: BTreeSet<Family>,
    /// The directories whose configuration is replaced or removed.
    reconfigured: BTreeSet<String>,
    /// The directories in which a configuration or weights are replaced or removed, or weights are added.
    directories: BTreeSet<String>,
}

impl Changes {
    fn new(plan: &Plan, models: &Models<'_>) -> Self {
        let mut changes = Self::default();
        // The old version of a file may be absent already, because the user or a killed update has removed it.
        let mut outgoing = Vec::from_iter(plan.departures.keys().chain(&plan.removed));
        for file in &plan.arrivals {
            let families = models.families_of(&file.name);
            match plan.record.files.get(&file.name) {
                Some(written) if written.version == file.version() => {}
                Some(_) => outgoing.push(&file.name),
                None => {
                    let directories = families.iter().map(|family| family.directory.clone());
                    changes.directories.extend(directories);
                }
            }
            changes.arriving.extend(families);
        }
        for name in outgoing {
            if is_configuration(name) {
                changes.reconfigured.insert(split(name).0.to_owned());
            }
            changes.departing.extend(models.families_of(name));
        }
        let of_weights = changes.departing.iter().map(|family| &family.directory);
        let directories = of_weights.chain(&changes.reconfigured);
        changes.directories.extend(directories.cloned());
        changes
    }

    fn replaces_part_of(&self, family: &Family) -> bool {
        self.departing.contains(family) || self.reconfigured.contains(&family.directory)
    }
}
