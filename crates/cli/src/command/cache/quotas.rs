//! Raises namespace quotas that are too small for `cache create` or `cache scale`.

use infinicache_operator::caches::quota::{self, Shortfall};
use kube::{Client, Error};

use super::refusal::explain_api_error;
use crate::{exit, human};

/// Raises the quotas that may be raised, and returns a line for each. Warns about the others.
///
/// Never fails: a user may be allowed to change caches but not quotas, and `nodes.max` is only an
/// upper bound.
pub(super) async fn fit(
    client: &Client,
    namespace: &str,
    shortfalls: Result<Vec<Shortfall>, Error>,
    dry_run: bool,
) -> String {
    let shortfalls = shortfalls
        .map_err(explain_api_error)
        .unwrap_or_else(|error| {
            exit::notice(format_args!(
                "warning: cannot check the quotas of namespace {namespace}: {error:#}"
            ));
            Vec::new()
        });
    let mut text = String::new();
    for it in shortfalls {
        let (name, allowed, needed) =
            (&it.quota, human::bytes(it.allowed), human::bytes(it.needed));
        let obstacle = if !it.may_be_raised {
            Some("its limit was set manually".to_owned())
        } else if dry_run {
            None
        } else {
            let raised = quota::raise(client, namespace, &it).await;
            raised
                .err()
                .map(|error| format!("{:#}", explain_api_error(error)))
        };
        match obstacle {
            None => {
                let verb = if dry_run { "would be" } else { "was" };
                text +=
                    &format!("quota {name} {verb} raised from {allowed} to {needed} of memory\n");
            }
            Some(obstacle) => exit::notice(format_args!(
                "warning: quota {name} allows {allowed} of memory, but the caches of {namespace} \
                 need {needed} to reach their maximum. It was not raised: {obstacle}. \
                 To raise it: kubectl -n {namespace} edit resourcequota {name}"
            )),
        }
    }
    text
}
