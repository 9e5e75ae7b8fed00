//! Renders the proxy Deployment and its Services.

use infinicache_daemon::ByteSize;
use infinicache_manifests::{
    Map, ProxyManifest,
    proxy::{Configuration, ProxySettings, REDIS_PORT, SECRETS},
};
use infinicache_node::config::capacity_within;
use infinicache_wire::LinkEncryption;
use serde_json::{Value, json};

use super::{CachePart, Desired, IDLE_WINDOW, part::fingerprint, secrets::PRELOAD, tiers};
use crate::{
    kinds::Kind,
    names::{LINKS_LABEL, PLAIN_PODS_LABEL, RESPONSIVE_LABEL},
    quantity,
    resource::{
        access::ServiceKind,
        nodes::{Runtime, Survive},
        scheduling::Scheduling,
    },
};

/// The label with the version that the proxy Deployment was rendered for.
pub const VERSION: &str = "app.kubernetes.io/version";

/// The pod annotation with a digest of the ServiceAccount's annotations. A workload identity is added
/// when a pod is created, so a change needs a rolling update.
const IDENTITY: &str = "infinicache.io/identity";

/// How long the last proxy may flush when it stops: the default of `--final-flush-timeout`.
const FINAL_FLUSH_SECONDS: u64 = 300;

impl Desired<'_> {
    /// Returns the desired number of proxies.
    pub fn replicas(&self) -> u32 {
        u32::try_from(self.cache.spec.proxies.replicas).unwrap_or(1)
    }

    /// Returns the environment variables of a proxy or front with `memory` bytes.
    pub(super) fn server_variables(&self, memory: u64) -> Map {
        let (spec, access) = (&self.cache.spec, self.access());
        let settings = ProxySettings {
            data: u8::try_from(spec.code.data).unwrap_or(u8::MAX),
            parity: u8::try_from(spec.code.parity).unwrap_or(u8::MAX),
            idle_window: IDLE_WINDOW,
            node_capacity: ByteSize(capacity_within(self.node_memory)),
            // The other half is for metadata, the hot cache and sockets. The HTTP ports have
            // buffers of their own, half as large as these.
            buffers: ByteSize(memory / if self.http_ports().is_empty() { 2 } else { 3 }),
        };
        let mut variables = settings.variables();
        variables.extend(access.variables);
        variables.extend(self.tiers.variables.clone());
        variables.extend(self.http_variables.clone());
        if !self.http_ports().is_empty() {
            // The CSI plug-in may reach every cache, and a tenant can point its own Service at this one. Unlike the
            // UID, the name outlasts a restore from a backup.
            let name = format!("{}/{}", self.names.namespace, self.names.cache);
            variables.insert("INFINICACHE_CACHE_NAME".into(), name);
        }
        if self.links != LinkEncryption::Off {
            variables.insert("INFINICACHE_ENCRYPT_LINKS".into(), self.links.to_string());
        }
        let collector = spec.proxies.otlp_endpoint.clone();
        variables.extend(collector.map(|url| ("INFINICACHE_OTLP_ENDPOINT".into(), url)));
        variables
    }

    pub(super) fn proxy(&self) -> ProxyManifest {
        let spec = &self.cache.spec;
        let mut variables = self.server_variables(self.proxy_memory);
        // Set this even if it is 0. Without it, a proxy writes at full width from the start.
        variables.insert("INFINICACHE_MIN_NODES".into(), spec.nodes.min.to_string());
        if let Some(idle) = self.hibernate_after {
            let idle = format!("{}s", idle.as_secs());
            variables.insert("INFINICACHE_DROP_PAGES_WHEN_IDLE".into(), idle);
        }
        if self.runtime() == Runtime::Pods {
            variables.insert("INFINICACHE_NODE_RUNTIME".into(), "pods".into());
        }
        if spec.code.survive == Some(Survive::Host) {
            variables.insert("INFINICACHE_SURVIVE_HOST".into(), "true".into());
        }
        variables.insert(
            "INFINICACHE_PRELOAD_FILE".into(),
            format!("{SECRETS}/{PRELOAD}"),
        );
        let image = spec.images.proxy.clone();
        ProxyManifest {
            name: self.names.proxy(),
            namespace: self.names.namespace.clone(),
            labels: self.names.labels("proxy"),
            selector: self.names.selector("proxy"),
            account: self.names.proxy(),
            peers: self.names.peers(),
            pool: self.names.cache.clone(),
            replicas: self.replicas(),
            image: image.unwrap_or_else(|| self.settings.proxy_image.clone()),
            pull_secrets: self.pull_secrets(),
            cpu: spec.proxies.cpu.clone(),
            memory: quantity::for_pod(&spec.proxies.memory),
            configuration: Configuration::Variables(variables),
            secrets: self.access().volume,
        }
    }

    pub(super) fn deployment(&self, proxy: &ProxyManifest, store_keys: Option<&str>) -> CachePart {
        let mut document = proxy.deployment();
        document["metadata"]["labels"][VERSION] = json!(self.settings.version);
        let spec = &mut document["spec"];
        // Replicas are set through the scale subresource. Applying them would undo other scaling.
        let fields = spec.as_object_mut().expect("spec is an object");
        fields.remove("replicas");
        self.complete_server(&mut spec["template"], store_keys, &Scheduling::default());
        if self.runtime() == Runtime::Pods {
            spec["template"]["metadata"]["labels"][PLAIN_PODS_LABEL] = json!("true");
        }
        if self.cache.spec.writes_back() {
            let grace = &mut spec["template"]["spec"]["terminationGracePeriodSeconds"];
            *grace = json!(grace.as_u64().unwrap_or(0) + FINAL_FLUSH_SECONDS);
        }
        if let Some(patch) = &self.cache.spec.proxies.pod_template {
            json_patch::merge(&mut spec["template"], &json!(patch));
        }
        self.part(Kind::DEPLOYMENT, document)
    }

    /// Adds the settings that proxies and fronts share to the pod `template` of either.
    pub(super) fn complete_server(
        &self,
        template: &mut Value,
        store_keys: Option<&str>,
        scheduling: &Scheduling,
    ) {
        let ports = template["spec"]["containers"][0]["ports"].as_array_mut();
        let ports = ports.expect("ports is an array");
        ports[0]["containerPort"] = json!(self.client_port());
        let http = self.http_ports().into_iter();
        ports.extend(http.map(|(name, port)| json!({ "name": name, "containerPort": port })));
        tiers::add_to_template(&self.cache.spec, &self.tiers, store_keys, template);
        self.schedule(&mut template["spec"], scheduling);
        self.leave_user_to_platform(&mut template["spec"]);
        template["metadata"]["labels"][RESPONSIVE_LABEL] = json!("true");
        if self.links != LinkEncryption::Off {
            template["metadata"]["labels"][LINKS_LABEL] = json!(self.links);
        }
        let identity = &self.cache.spec.proxies.service_account_annotations;
        if !identity.is_empty() {
            let digest = format!("{:016x}", fingerprint(&json!(identity)));
            template["metadata"]["annotations"][IDENTITY] = json!(digest);
        }
    }

    /// Returns the client Service, which routes to the pods of `selector`, and that of the peers.
    pub(super) fn services(&self, proxy: &ProxyManifest, selector: &Map) -> [CachePart; 2] {
        let service = &self.cache.spec.service;
        let mut ports = vec![("redis", REDIS_PORT)];
        ports.extend(self.http_ports());
        let mut clients = proxy.client_service(&self.names.cache, &ports);
        clients["spec"]["selector"] = json!(selector);
        if self.features.prefers_same_host {
            clients["spec"]["trafficDistribution"] = json!("PreferSameNode");
        }
        if let Some(address) = &service.cluster_ip {
            clients["spec"]["clusterIP"] = json!(address);
        }
        if service.kind == ServiceKind::LoadBalancer {
            clients["spec"]["type"] = json!("LoadBalancer");
            let clients_of_spec = self.cache.spec.access.clients.iter().flatten();
            let blocks = clients_of_spec.filter_map(|it| it.ip_block.as_ref());
            let ranges: Vec<&str> = blocks.map(|it| it.cidr.as_str()).collect();
            if !ranges.is_empty() {
                // Otherwise the network policy would see the address of a host, not the client's.
                clients["spec"]["externalTrafficPolicy"] = json!("Local");
                // The policy does not cover the doorman.
                clients["spec"]["loadBalancerSourceRanges"] = json!(ranges);
            }
        }
        if let Some(policy) = service.ip_family_policy {
            clients["spec"]["ipFamilyPolicy"] = json!(policy);
        }
        if !service.annotations.is_empty() {
            clients["metadata"]["annotations"] = json!(service.annotations);
        }
        [clients, proxy.peer_service()].map(|document| self.part(Kind::SERVICE, document))
    }
}
