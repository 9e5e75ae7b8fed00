//! The fields that the plug-in uses of the messages of CSI 1 and of the kubelet's plug-in registration. An empty
//! message is `()`.

use std::collections::BTreeMap;

use prost::Message;

/// The name by which volumes select this plug-in.
pub(crate) const DRIVER: &str = "infinicache.io";

/// The response of `Registration.GetInfo`. Without an endpoint, the kubelet uses the same socket for CSI.
#[derive(Message)]
pub(crate) struct RegistrationInfo {
    #[prost(string, tag = "1")]
    pub(crate) kind: String,
    #[prost(string, tag = "2")]
    pub(crate) name: String,
    #[prost(string, repeated, tag = "4")]
    pub(crate) supported_versions: Vec<String>,
}

/// The request of `Registration.NotifyRegistrationStatus`.
#[derive(Message)]
pub(crate) struct RegistrationStatus {
    #[prost(bool, tag = "1")]
    pub(crate) is_registered: bool,
    #[prost(string, tag = "2")]
    pub(crate) error: String,
}

/// The response of `Identity.GetPluginInfo`.
#[derive(Message)]
pub(crate) struct PluginInfo {
    #[prost(string, tag = "1")]
    pub(crate) name: String,
    #[prost(string, tag = "2")]
    pub(crate) version: String,
}

/// The response of `Node.NodeGetInfo`.
#[derive(Message)]
pub(crate) struct HostInfo {
    #[prost(string, tag = "1")]
    pub(crate) node_id: String,
}

/// The request of `Node.NodePublishVolume`.
#[derive(Message)]
#[prost(skip_debug)]
pub(crate) struct PublishRequest {
    #[prost(string, tag = "1")]
    pub(crate) volume_id: String,
    #[prost(string, tag = "4")]
    pub(crate) target_path: String,
    #[prost(message, optional, tag = "5")]
    pub(crate) capability: Option<VolumeCapability>,
    #[prost(btree_map = "string, string", tag = "7")]
    pub(crate) secrets: BTreeMap<String, String>,
    /// The volume's attributes, and the kubelet's description of the pod.
    #[prost(btree_map = "string, string", tag = "8")]
    pub(crate) context: BTreeMap<String, String>,
}

/// How a pod wants to use a volume.
#[derive(Message)]
pub(crate) struct VolumeCapability {
    /// Present for a file system, and absent for a block device.
    #[prost(message, optional, tag = "2")]
    pub(crate) mount: Option<()>,
}

/// The request of `Node.NodeUnpublishVolume`.
#[derive(Message)]
pub(crate) struct UnpublishRequest {
    #[prost(string, tag = "1")]
    pub(crate) volume_id: String,
    #[prost(string, tag = "2")]
    pub(crate) target_path: String,
}
