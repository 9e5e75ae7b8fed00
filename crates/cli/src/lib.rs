//! The `infinicache` command: a cluster on one machine, and the tools around it.
//!
//! `infinicache up` is the whole system without Kubernetes. It becomes the
//! platform: it plays Knative for the nodes and keeps the proxy running. The
//! nodes and the proxy are the very programs of a real cluster, started by
//! re-executing this binary with hidden subcommands and configured by
//! environment only; neither knows that it runs on a single machine.
//!
//! In reading order:
//!
//! - [`command`]: the command tree, one subcommand a file;
//! - [`cluster`]: the order in which `up` starts and stops everything;
//! - [`activator`]: the activator that starts, reaches and stops node processes;
//! - [`launcher`]: how a child process is started, signalled and waited for;
//! - [`leash`]: why no child outlives `up`, however it ends;
//! - [`http`]: one request over one connection;
//! - [`temporary`]: a cache for a benchmark;
//! - [`connect`]: how the other commands reach a cache, and take their leave;
//! - [`key`] and [`listing`]: keys as arguments and output, and the keys under a prefix;
//! - [`transfer`] and [`directory`]: uploads and downloads of one file, and of a whole tree;
//! - [`pipe`] and [`destination`]: the files that values come from and go to;
//! - `doctor`: what can be wrong with a cache on a cluster, with the feature `kubernetes`;
//! - `kubeconfig`: how the API of a cluster is reached, with it too;
//! - [`help`], [`progress`], [`table`] and [`human`]: what the user sees;
//! - [`exit`]: how a command ends, and with which status.
#![forbid(unsafe_code)]

pub mod activator;
pub mod cluster;
pub mod command;
pub mod connect;
pub mod destination;
pub mod directory;
#[cfg(feature = "kubernetes")]
pub mod doctor;
pub mod exit;
pub mod help;
pub mod http;
pub mod human;
pub mod key;
#[cfg(feature = "kubernetes")]
pub mod kubeconfig;
pub mod launcher;
pub mod leash;
pub mod listing;
pub mod pipe;
pub mod progress;
pub mod table;
pub mod temporary;
pub mod transfer;
