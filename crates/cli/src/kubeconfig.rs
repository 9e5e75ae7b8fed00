//! Connects to the Kubernetes API, using a kubeconfig or the pod's service account.

use anyhow::{Context, Result};
use kube::{
    Client, Config,
    config::{KubeConfigOptions, Kubeconfig},
};

/// Loads the client configuration. The flag is true if it is the in-cluster configuration.
///
/// # Errors
///
/// If there is no valid configuration, or the kubeconfig has no such `context`.
pub async fn config(context: Option<&str>) -> Result<(Config, bool)> {
    let options = KubeConfigOptions {
        context: context.map(str::to_owned),
        ..KubeConfigOptions::default()
    };
    let outside = async { Config::from_custom_kubeconfig(Kubeconfig::read()?, &options).await };
    match outside.await {
        Ok(config) => Ok((config, false)),
        Err(error) if context.is_some() => {
            Err(error).context("cannot load the kubeconfig context given by --context")
        }
        Err(error) => match Config::incluster() {
            Ok(config) => Ok((config, true)),
            Err(_) => Err(error).context("no valid kubeconfig found, and not running in a pod"),
        },
    }
}

/// Creates a client for the Kubernetes API.
///
/// # Errors
///
/// As for [`config`], or if the configuration is invalid.
pub async fn client(context: Option<&str>) -> Result<Client> {
    let (config, _) = config(context).await?;
    Client::try_from(config).context("invalid Kubernetes configuration")
}
