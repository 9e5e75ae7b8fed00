//! The plug-in's binary, which serves the kubelet until it receives a termination signal.
#![forbid(unsafe_code)]

#[cfg(target_os = "linux")]
#[tokio::main]
async fn main() -> anyhow::Result<()> {
    use infinicache_daemon::{files, signals, telemetry, variables};

    let options = variables::parse().unwrap_or_else(|error| error.exit());
    telemetry::init_from_env()?;
    files::raise_limit();
    infinicache_csi::run(options, signals::stop()?).await
}

#[cfg(not(target_os = "linux"))]
fn main() -> anyhow::Result<()> {
    anyhow::bail!("the CSI plug-in requires Linux")
}
