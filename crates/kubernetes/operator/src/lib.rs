//! The operator: one `Cache` resource a cache, which it makes true, and of which it says what is wrong.
//!
//! What is to be done follows from the resource and from what there is, by pure functions. Around them
//! is little: what there is is read anew each time, and each step that is taken holds only for what was
//! seen. So the operator can end at any moment, and nothing of it has to be cleaned up: what belongs to
//! a cache goes with it, by owner references.
//!
//! In reading order:
//!
//! - [`resource`]: what users write, and what the operator reports to them;
//! - [`names`], [`kinds`]: what a cache consists of;
//! - [`desired`]: what that is to be; [`version`]: of which version;
//! - [`observed`]: what there is; [`observe`] reads it, and [`proxies`] are asked;
//! - [`plan`]: the next steps; [`act`] takes them;
//! - [`status`], [`events`], [`metrics`]: what the operator tells of a cache;
//! - [`mod@reconcile`]: all of that once; [`controller`]: whenever something has changed;
//!   [`demand`]: and whenever a leader wants more nodes;
//! - [`client`], [`election`]: the API client, and which replica reconciles;
//! - `tolerations`: how pods leave a dead host;
//! - [`install`]: what a cluster is given for the operator to run;
//! - [`caches`]: what the command line does with caches;
//! - [`doorman`]: another program, for caches whose proxies are not there; [`roster`]: which of
//!   its replicas are alive.
#![forbid(unsafe_code)]

pub mod act;
pub mod caches;
pub mod client;
pub mod controller;
pub mod demand;
pub mod desired;
pub mod doorman;
pub mod election;
pub mod events;
pub mod install;
pub mod kinds;
pub mod metrics;
pub mod names;
pub mod observe;
pub mod observed;
pub mod plan;
pub mod proxies;
pub mod quantity;
pub mod reconcile;
pub mod resource;
pub mod roster;
pub mod settings;
pub mod status;
mod tolerations;
pub mod version;

pub use reconcile::{Context, reconcile};
pub use resource::Cache;
pub use settings::OperatorSettings;
