//! Serves the kubelet's calls: those of its plug-in registration, and CSI's identity and node services.

use std::{convert::Infallible, fs, sync::Arc, time::Duration};

use futures_util::stream;
use http::{HeaderMap, Request, Response};
use prost::Message;
use tokio::{
    net::UnixListener,
    sync::{Notify, watch},
};
use tonic::{Code, Status, body::Body, server::Grpc, transport::Server};
use tonic_prost::ProstCodec;
use tower::service_fn;
use tracing::{error, info};

use crate::{
    driver::Driver,
    failure::{Failure, UNCERTAIN, one_line},
    messages::{
        DRIVER, HostInfo, PluginInfo, PublishRequest, RegistrationInfo, RegistrationStatus,
        UnpublishRequest,
    },
    request::{VolumeRequest, parse_target},
    store::unless_missing,
};

/// The kubelet's deadline for a call.
const CALL_TIMEOUT: Duration = Duration::from_secs(120);

/// The handler of all calls.
pub(crate) struct Services {
    pub(crate) driver: Arc<Driver>,
    pub(crate) host: String,
    /// Whether the kubelet has accepted the plug-in.
    pub(crate) is_registered: watch::Sender<bool>,
    /// Notified when it has refused the plug-in.
    pub(crate) refused: Notify,
}

impl Services {
    /// Serves calls until the listener fails.
    pub(crate) async fn serve(
        self: Arc<Self>,
        listener: UnixListener,
    ) -> Result<(), tonic::transport::Error> {
        let connections = stream::poll_fn(move |context| {
            let accepted = listener.poll_accept(context);
            accepted.map(|result| Some(result.map(|(stream, _)| stream)))
        });
        let service = service_fn(move |request| {
            let services = self.clone();
            async move { Ok::<_, Infallible>(services.route(request).await) }
        });
        Server::builder()
            .serve_with_incoming(service, connections)
            .await
    }

    async fn route(self: Arc<Self>, request: Request<Body>) -> Response<Body> {
        let services = &*self;
        match request.uri().path() {
            "/pluginregistration.Registration/GetInfo" => {
                let info = || RegistrationInfo {
                    kind: "CSIPlugin".into(),
                    name: DRIVER.into(),
                    supported_versions: vec!["1.0.0".into()],
                };
                unary(request, |()| async move { Ok(info()) }).await
            }
            "/pluginregistration.Registration/NotifyRegistrationStatus" => {
                let notify = |status| async move {
                    services.set_registration(&status);
                    Ok(())
                };
                unary(request, notify).await
            }
            "/csi.v1.Identity/GetPluginInfo" => {
                let info = || PluginInfo {
                    name: DRIVER.into(),
                    version: env!("CARGO_PKG_VERSION").into(),
                };
                unary(request, |()| async move { Ok(info()) }).await
            }
            // An empty response says that the plug-in is ready, or has no optional capability.
            "/csi.v1.Identity/Probe"
            | "/csi.v1.Identity/GetPluginCapabilities"
            | "/csi.v1.Node/NodeGetCapabilities" => unary(request, |()| async { Ok(()) }).await,
            "/csi.v1.Node/NodeGetInfo" => {
                let info = || HostInfo {
                    node_id: services.host.clone(),
                };
                unary(request, |()| async move { Ok(info()) }).await
            }
            "/csi.v1.Node/NodePublishVolume" => {
                let deadline = timeout_of(request.headers()).unwrap_or(CALL_TIMEOUT);
                // Waiting as long as possible spares the kubelet's pauses. The rest is for mounting and responding.
                let wait = deadline - deadline / 20;
                unary(request, |call| services.publish(call, wait)).await
            }
            "/csi.v1.Node/NodeUnpublishVolume" => {
                unary(request, |call| services.unpublish(call)).await
            }
            // Responding before the request has ended would reset the stream, and some clients then lose the status.
            _ => {
                unary(request, |()| async {
                    Err::<(), _>(Status::unimplemented(""))
                })
                .await
            }
        }
    }

    fn set_registration(&self, status: &RegistrationStatus) {
        self.is_registered.send_replace(status.is_registered);
        if status.is_registered {
            info!(event = "registered", "registered with the kubelet");
        } else {
            error!(
                event = "not_registered",
                error = status.error,
                "the kubelet has refused the plug-in"
            );
            self.refused.notify_one();
        }
    }

    /// Publishes a volume, and fails with a final code only if no earlier call has left its target.
    ///
    /// A restarted kubelet takes over each volume that has a directory, and must unpublish it before the pod can end. A
    /// final code makes it delete that directory even so, after which it can never make that call.
    async fn publish(&self, call: PublishRequest, wait: Duration) -> Result<(), Status> {
        let target = parse_target(&call.volume_id, &call.target_path, &self.driver.pods);
        let target = target.map_err(|failure| self.refuse(&call.target_path, failure))?;
        // Without the target's parent, the kubelet has no directory to lose.
        let is_first = unless_missing(fs::create_dir(&target)).is_ok();
        let result = match VolumeRequest::parse(&call, &self.driver.pods) {
            Ok(volume) => self.driver.publish(volume, wait).await,
            Err(failure) => Err(failure),
        };
        let Err(failure) = result else { return Ok(()) };
        let status = self.refuse(&call.target_path, failure);
        // Only a volume that is mounted has a conflict, for which CSI prescribes the code.
        let is_final = !UNCERTAIN.contains(&status.code()) && status.code() != Code::AlreadyExists;
        if !is_final || is_first && unless_missing(fs::remove_dir(&target)).is_ok() {
            return Err(status);
        }
        Err(Status::unavailable(status.message()))
    }

    async fn unpublish(&self, call: UnpublishRequest) -> Result<(), Status> {
        let result = match parse_target(&call.volume_id, &call.target_path, &self.driver.pods) {
            Ok(target) => self.driver.unpublish(target).await,
            Err(failure) => Err(failure),
        };
        result.map_err(|failure| self.refuse(&call.target_path, failure))
    }

    fn refuse(&self, target: &str, failure: Failure) -> Status {
        self.driver.metrics.count_failure(&failure);
        info!(
            event = "call_failed",
            path = target,
            reason = failure.reason(),
            error = one_line(&failure.to_string()),
            "a call for a volume failed"
        );
        failure.into()
    }
}

/// Decodes the message of `request`, and encodes the result of `handle`.
async fn unary<Call, Reply, Handling>(
    request: Request<Body>,
    handle: impl Fn(Call) -> Handling,
) -> Response<Body>
where
    Call: Message + Default + 'static,
    Reply: Message + 'static,
    Handling: Future<Output = Result<Reply, Status>>,
{
    let service = service_fn(|call: tonic::Request<Call>| {
        let handling = handle(call.into_inner());
        async { handling.await.map(tonic::Response::new) }
    });
    Grpc::new(ProstCodec::default())
        .unary(service, request)
        .await
}

/// Returns the time that the caller will wait.
fn timeout_of(headers: &HeaderMap) -> Option<Duration> {
    let text = headers.get("grpc-timeout")?.to_str().ok()?;
    let (count, unit) = text.split_at(text.len().checked_sub(1)?);
    let unit = match unit {
        "H" => Duration::from_secs(3600),
        "M" => Duration::from_secs(60),
        "S" => Duration::from_secs(1),
        "m" => Duration::from_millis(1),
        "u" => Duration::from_micros(1),
        "n" => Duration::from_nanos(1),
        _ => return None,
    };
    unit.checked_mul(count.parse().ok()?)
}
