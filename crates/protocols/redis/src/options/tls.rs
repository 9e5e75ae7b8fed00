//! TLS on the Redis port, as it is configured.

use std::{ffi::OsString, path::PathBuf, sync::Arc};

use anyhow::{Context, ensure};
use clap::{Args, ValueEnum, builder::PossibleValue};
use infinicache_socket::tls::{ClientAuthorities, ServerIdentity, TlsServer};

/// The flags about TLS, which are named as Redis's.
#[derive(Args, Clone, Debug)]
pub struct TlsOptions {
    /// Port for TLS clients, on the same address as the plain port
    #[arg(long, env = "INFINICACHE_TLS_PORT", value_name = "PORT")]
    pub tls_port: Option<u16>,

    /// Accept only TLS clients; the plain port is closed, or open to other proxies only
    #[arg(long, env = "INFINICACHE_TLS_ONLY")]
    pub tls_only: bool,

    /// PEM file with the certificate chain; reloaded when it changes
    #[arg(long, env = "INFINICACHE_TLS_CERT_FILE", value_name = "FILE")]
    pub tls_cert_file: Option<PathBuf>,

    /// PEM file with the private key
    #[arg(long, env = "INFINICACHE_TLS_KEY_FILE", value_name = "FILE")]
    pub tls_key_file: Option<PathBuf>,

    /// PEM file with the CAs that sign client certificates
    #[arg(long, env = "INFINICACHE_TLS_CA_CERT_FILE", value_name = "FILE")]
    pub tls_ca_cert_file: Option<PathBuf>,

    /// Whether clients need a certificate; by default they do if --tls-ca-cert-file is set
    #[arg(long, env = "INFINICACHE_TLS_AUTH_CLIENTS")]
    pub tls_auth_clients: Option<AuthClients>,

    /// Field of a client certificate that names its user, who then needs no password
    #[arg(
        long,
        env = "INFINICACHE_TLS_AUTH_CLIENTS_USER",
        default_value = "off",
        ignore_case = true
    )]
    pub tls_auth_clients_user: AuthClientsUser,
}

/// What of a client's certificate names its user.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum AuthClientsUser {
    /// Certificates do not name users.
    Off,
    /// The common name of the subject.
    #[value(name = "CN")]
    CommonName,
}

/// Whether clients need a certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum AuthClients {
    /// Require a certificate.
    Yes,
    /// Verify a certificate if the client sends one.
    Optional,
    /// Do not ask for a certificate.
    No,
}

impl TlsOptions {
    /// Checks that the options are consistent and the files usable.
    ///
    /// # Errors
    ///
    /// If they are not.
    pub fn check(&self) -> anyhow::Result<()> {
        self.load().map(drop)
    }

    /// Returns the variables that pass these options to another process, except for the port.
    pub fn environment(&self) -> impl Iterator<Item = (&'static str, OsString)> {
        let path = |file: &Option<PathBuf>| file.clone().map(OsString::from);
        let name = |value: Option<PossibleValue>| Some(value?.get_name().into());
        let auth_clients = self.tls_auth_clients.and_then(|it| it.to_possible_value());
        let user = self.tls_auth_clients_user.to_possible_value();
        let variables = [
            (
                "INFINICACHE_TLS_ONLY",
                Some(self.tls_only.to_string().into()),
            ),
            ("INFINICACHE_TLS_CERT_FILE", path(&self.tls_cert_file)),
            ("INFINICACHE_TLS_KEY_FILE", path(&self.tls_key_file)),
            ("INFINICACHE_TLS_CA_CERT_FILE", path(&self.tls_ca_cert_file)),
            ("INFINICACHE_TLS_AUTH_CLIENTS", name(auth_clients)),
            ("INFINICACHE_TLS_AUTH_CLIENTS_USER", name(user)),
        ];
        variables
            .into_iter()
            .filter_map(|(name, value)| Some((name, value?)))
    }

    /// Reads the files; `None` if there is to be no TLS.
    ///
    /// # Errors
    ///
    /// If a file is missing or cannot be used.
    pub fn load(&self) -> anyhow::Result<Option<Arc<TlsServer>>> {
        let server = self.identity()?.map(TlsServer::new).transpose()?;
        Ok(server.map(Arc::new))
    }

    /// Returns the files that the options name, or `None` without TLS.
    pub fn identity(&self) -> anyhow::Result<Option<ServerIdentity>> {
        if self.tls_port.is_none() {
            ensure!(!self.tls_only, "--tls-only needs --tls-port");
            return Ok(None);
        }
        let identity = ServerIdentity {
            certificates: self
                .tls_cert_file
                .clone()
                .context("--tls-cert-file is missing")?,
            key: self
                .tls_key_file
                .clone()
                .context("--tls-key-file is missing")?,
            clients: self.clients()?,
        };
        Ok(Some(identity))
    }

    fn clients(&self) -> anyhow::Result<Option<ClientAuthorities>> {
        let names_users = self.tls_auth_clients_user == AuthClientsUser::CommonName;
        let is_required = match (self.tls_auth_clients, &self.tls_ca_cert_file) {
            (Some(AuthClients::No), _) | (None, None) => {
                ensure!(
                    !names_users,
                    "--tls-auth-clients-user needs certificates of clients"
                );
                return Ok(None);
            }
            (Some(AuthClients::Yes) | None, _) => true,
            (Some(AuthClients::Optional), _) => false,
        };
        let file = self.tls_ca_cert_file.clone();
        let file = file.context("--tls-auth-clients needs --tls-ca-cert-file")?;
        Ok(Some(ClientAuthorities {
            file,
            is_required,
            names_users,
        }))
    }
}
