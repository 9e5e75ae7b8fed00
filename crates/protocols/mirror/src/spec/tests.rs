use infinicache_origin::{OriginMetrics, OriginOptions, WebClient};

use super::*;

#[test]
fn every_spelling_of_an_upstream_is_understood() {
    let (hub, docker) = ("https://huggingface.co", "https://registry-1.docker.io");
    for (text, upstream, namespace) in [
        ("huggingface\r", hub, PUBLIC_HUB),
        ("huggingface=hf.co/", hub, PUBLIC_HUB),
        ("HuggingFace = 'HTTPS://HF.CO:443'", hub, PUBLIC_HUB),
        (
            "huggingface=http://h:1//a/, TTL = 0s,",
            "http://h:1/a",
            "h:1",
        ),
        ("oci=docker.io", docker, DOCKER_HUB),
        ("oci=https://index.docker.io/v1/", docker, DOCKER_HUB),
        (
            "oci=docker://Registry-1.Docker.io:443/v2",
            docker,
            DOCKER_HUB,
        ),
        (
            "oci=r.example:5000",
            "https://r.example:5000",
            "r.example:5000",
        ),
        (
            "oci=localhost:5000/",
            "http://localhost:5000",
            "localhost:5000",
        ),
        (
            "oci=https://r/v2/,namespace=Quay.io # mine",
            "https://r",
            "quay.io",
        ),
        ("oci=https://r/api/docker/v2/", "https://r/api/docker", "r"),
        ("oci=https://r/v2/project/", "https://r", "r"),
    ] {
        let spec: MirrorSpec = text.parse().unwrap();
        assert_eq!((spec.upstream(), &*spec.namespace), (upstream, namespace));
        assert_eq!(spec.project == "project/", text.contains("project"));
        assert_eq!(spec.to_string().parse(), Ok(spec));
    }
}

#[test]
fn public_registries_may_redirect_to_s3() {
    for (registry, host, is_followed) in [
        (
            "docker.io",
            "docker-images-prod.s3.dualstack.us-east-1.amazonaws.com",
            true,
        ),
        ("docker.io", "docker-images-prod.s3.amazonaws.com", true),
        ("quay.io", "quayio-production-s3.s3.amazonaws.com", true),
        ("quay.io", "s3.us-east-1.amazonaws.com", true),
        ("quay.io", "amazonaws.com.example", false),
        ("r.example", "s3.us-east-1.amazonaws.com", false),
    ] {
        let spec: MirrorSpec = format!("oci={registry}").parse().unwrap();
        let (options, metrics) = (OriginOptions::default(), OriginMetrics::default());
        let client = WebClient::new(&spec.settings, &options, metrics);
        let target = client.resolve(&spec.url, &format!("https://{host}/blob"));
        assert_eq!(target.is_ok(), is_followed, "{registry} to {host}");
    }
}

#[test]
fn invalid_specs_are_rejected_without_their_secrets() {
    for text in [
        "",
        "oci",
        "oci=",
        "oci=/directory",
        "npm=https://r",
        "oci=ftp://r",
        "oci=https://user:secret@r",
        "oci=user:secret@r",
        "oci=https://r?token=secret",
        "oci=https://r,token=secret",
        "oci=https://r,ttl=soon",
        "oci=https://r,revalidate-after=",
        "oci=https://r,auth-ttl=2h",
        "oci=https://r,namespace=a/b",
        "oci=https://r,allow=",
        "oci=https://r,allow=a,b",
        "oci=https://r,publish=a",
        "oci=https://r,credentials-file=",
        "oci=https://r/ ttl=1s",
        "oci=https://r/;ttl=1s",
        "huggingface,namespace=a",
        "huggingface,oci=https://r",
        "huggingface\noci=https://r",
    ] {
        let error = text.parse::<MirrorSpec>().expect_err(text);
        assert!(!error.to_string().contains("secret"), "{text}");
    }
}
