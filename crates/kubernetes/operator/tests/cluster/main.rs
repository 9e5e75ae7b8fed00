//! The operator against a cluster in memory.
//!
//! - [`api`]: an API server;
//! - [`world`]: a cluster: what Kubernetes, Knative and a proxy do there, a step at a time.
//!
//! And the tests:
//!
//! - `creation`, `changes`, `trouble`: what becomes of a cache, and what its status says;
//! - `growth`: nodes are created on demand; `dead_ends`: no state stalls a cache for good;
//! - `status`, `losses`: the status is true, and shows its age; `quota`: `cache scale` and quotas;
//! - `units`: sizes, durations, dates and passwords as people write them;
//! - `convergence`: from whatever state, whatever goes wrong on the way;
//! - `hibernation`: its proxies go, and come back; `doorman`: who has them started;
//! - `availability`: leader election and dead doormen; `store_keys`: their rotation;
//! - `rights`: what is done is what may be done;
//! - `program`: the program itself, over HTTP;
//! - `scenarios`, `script`: what is so here and in a real cluster; `truth`: a real one is asked.

mod api;
mod world;

mod availability;
mod changes;
mod convergence;
mod creation;
mod dead_ends;
mod doorman;
mod growth;
mod hibernation;
mod losses;
mod program;
mod quota;
mod rights;
mod scenarios;
mod script;
mod status;
mod store_keys;
mod trouble;
mod truth;
mod units;
