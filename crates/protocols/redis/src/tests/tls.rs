//! Tests of TLS and client certificates, using `redis-cli`.

use std::{fs, path::PathBuf};

use bytes::Bytes;
use rcgen::{CertificateParams, DnType, KeyPair};
use tokio::process::Command;

use super::harness::Running;
use crate::{
    acl::accounts::Accounts,
    options::tls::{AuthClients, AuthClientsUser, TlsOptions},
    settings::ServerConfig,
};

/// A self-signed certificate and its key, in a temporary directory that is removed on drop.
struct Identity {
    directory: PathBuf,
}

impl Identity {
    /// Generates a certificate whose common name is `name`.
    fn new(name: &str) -> Self {
        let directory = format!("infinicache-redis-tls-{name}-{}", std::process::id());
        let directory = std::env::temp_dir().join(directory);
        fs::create_dir_all(&directory).unwrap();
        let names = vec!["localhost".to_owned(), "127.0.0.1".to_owned()];
        let mut params = CertificateParams::new(names).unwrap();
        params.distinguished_name.push(DnType::CommonName, name);
        let key = KeyPair::generate().unwrap();
        let certificate = params.self_signed(&key).unwrap();
        fs::write(directory.join("crt"), certificate.pem()).unwrap();
        fs::write(directory.join("key"), key.serialize_pem()).unwrap();
        Self { directory }
    }

    /// Returns options for a server that presents this certificate and requires it from clients.
    fn options(&self) -> TlsOptions {
        TlsOptions {
            tls_port: Some(0),
            tls_only: true,
            tls_cert_file: Some(self.path("crt")),
            tls_key_file: Some(self.path("key")),
            tls_ca_cert_file: Some(self.path("crt")),
            tls_auth_clients: Some(AuthClients::Yes),
            tls_auth_clients_user: AuthClientsUser::Off,
            encrypt_links: Default::default(),
        }
    }

    /// Runs `redis-cli` and returns its output. Presents the certificate if `certificate` is true.
    async fn ask(&self, server: &Running, certificate: bool, args: &[&str]) -> String {
        let port = server.address.port().to_string();
        let mut command = Command::new("redis-cli");
        command.args(["-p", &port, "--tls", "--cacert"]);
        command.arg(self.path("crt"));
        if certificate {
            command.arg("--cert").arg(self.path("crt"));
            command.arg("--key").arg(self.path("key"));
        }
        let output = command.args(args).output().await.unwrap();
        String::from_utf8(output.stdout).unwrap()
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.join(name)
    }
}

impl Drop for Identity {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.directory);
    }
}

#[tokio::test]
#[ignore = "needs redis-cli with TLS"]
async fn redis_cli_connects_with_mutual_tls() {
    let identity = Identity::new("client");
    let tls = identity.options().load().unwrap();
    let server = Running::with_tls(tls, Accounts::default(), ServerConfig::default()).await;
    let ask = async |certificate, args: &[&str]| identity.ask(&server, certificate, args).await;
    let large = "x".repeat(100_000);
    assert_eq!(ask(true, &["SET", "k", &large]).await, "OK\n");
    // Enough requests for the connection to move to an event loop.
    let read = ask(true, &["-r", "300", "GET", "k"]).await;
    assert!(read.lines().all(|line| line == large) && read.lines().count() == 300);
    assert_eq!(ask(false, &["PING"]).await, "");
}

#[tokio::test]
#[ignore = "needs redis-cli with TLS"]
async fn certificate_common_name_selects_user() {
    let accounts = Accounts::default();
    let change = |name: &str, rules: &str| {
        let rules: Vec<Bytes> = rules.split(' ').map(|it| it.to_owned().into()).collect();
        accounts.set_user(name.as_bytes(), &rules).unwrap();
    };
    change("default", "off");
    change("acme", "on ~* +@all prefix=acme:");
    change("retired", "off ~* +@all");
    let (by_name, unknown) = (
        AuthClientsUser::CommonName,
        "NOAUTH Authentication required.",
    );
    for (name, user, expected) in [
        ("acme", by_name, "acme"),
        ("acme", AuthClientsUser::Off, unknown),
        ("retired", by_name, unknown),
        ("nobody", by_name, unknown),
    ] {
        let identity = Identity::new(name);
        let options = TlsOptions {
            tls_auth_clients_user: user,
            ..identity.options()
        };
        let tls = options.load().unwrap();
        let server = Running::with_tls(tls, accounts.clone(), ServerConfig::default()).await;
        let who = identity.ask(&server, true, &["ACL", "WHOAMI"]).await;
        assert_eq!(who.trim_end(), expected, "{name}");
        if expected == "acme" {
            identity.ask(&server, true, &["SET", "k", "v"]).await;
            let seen = server.cache.keyspace.find(b"acme:k").await.unwrap();
            assert!(seen.is_some(), "the key should have the tenant's prefix");
        }
    }
}

#[test]
fn certificate_users_require_client_certificates() {
    let identity = Identity::new("options");
    let options = TlsOptions {
        tls_ca_cert_file: None,
        tls_auth_clients: None,
        tls_auth_clients_user: AuthClientsUser::CommonName,
        ..identity.options()
    };
    let refused = options.load().unwrap_err().to_string();
    assert!(refused.contains("--tls-auth-clients-user"), "{refused}");
}
