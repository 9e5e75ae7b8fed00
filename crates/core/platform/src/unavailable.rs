//! A stub watcher for builds without the `kubernetes` feature.

use std::{convert::Infallible, io};

use anyhow::bail;
use http::Uri;

use crate::{config::Discovery, observation::Observation, witness::FileWitness};

/// A watcher that cannot be constructed.
#[derive(Clone)]
pub struct ClusterWatcher(Infallible);

impl ClusterWatcher {
    /// Fails, because Kubernetes support is not compiled in.
    ///
    /// # Errors
    ///
    /// Always.
    pub async fn new(_: &Discovery) -> anyhow::Result<Self> {
        bail!("this build has no Kubernetes support: rebuild with the `kubernetes` feature");
    }

    /// Cannot be called, because no value of this type exists.
    pub fn activator(&self) -> Option<Activator> {
        match self.0 {}
    }

    /// Cannot be called, because no value of this type exists.
    pub fn witness(&self, _: String) -> FileWitness {
        match self.0 {}
    }

    /// Cannot be called, because no value of this type exists.
    pub async fn end_retention(self, _: impl Fn() -> bool + Send + Sync) {
        match self.0 {}
    }

    /// Cannot be called, because no value of this type exists.
    pub async fn run(self, _: impl Fn(&'static str) + Clone + Send, _: impl FnMut(Observation)) {
        match self.0 {}
    }
}

/// An activator that cannot be constructed.
#[derive(Debug)]
pub struct Activator(Infallible);

impl Activator {
    /// Cannot be called, because no value of this type exists.
    pub async fn activate(&self, _: &str, _: Uri) -> io::Result<Uri> {
        match self.0 {}
    }
}
