//! TLS options of the Redis port and of the links between processes.

use std::{ffi::OsString, path::PathBuf, sync::Arc};

use anyhow::{Context, ensure};
use clap::{Args, ValueEnum, builder::PossibleValue};
use infinicache_socket::tls::{ClientAuthorities, ServerIdentity, TlsServer};
use infinicache_wire::LinkEncryption;

/// TLS options, named after the corresponding Redis settings.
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

    /// Require client certificates; defaults to yes if --tls-ca-cert-file is set, otherwise no
    #[arg(long, env = "INFINICACHE_TLS_AUTH_CLIENTS")]
    pub tls_auth_clients: Option<AuthClients>,

    /// Authenticate clients as the user named in this certificate field, without a password
    #[arg(
        long,
        env = "INFINICACHE_TLS_AUTH_CLIENTS_USER",
        default_value = "off",
        ignore_case = true
    )]
    pub tls_auth_clients_user: AuthClientsUser,

    /// Encrypt the links between proxies, nodes, fronts and the library: off, prefer or require
    /// (the default without a value). Switch a running cache through prefer. With --tls-port,
    /// require implies --tls-only
    #[arg(
        long,
        env = "INFINICACHE_ENCRYPT_LINKS",
        value_name = "MODE",
        default_value = "off",
        num_args = 0..=1,
        default_missing_value = "require"
    )]
    pub encrypt_links: LinkEncryption,
}

/// The field of a client certificate that contains the user name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum AuthClientsUser {
    /// Do not take the user from the certificate.
    Off,
    /// Use the subject's common name.
    #[value(name = "CN")]
    CommonName,
}

/// The policy for client certificates.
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
    /// Returns whether clients must use TLS.
    pub fn is_tls_only(&self) -> bool {
        self.tls_only || self.tls_port.is_some() && self.encrypt_links.is_required()
    }

    /// Checks that the options are consistent and the files are valid.
    ///
    /// # Errors
    ///
    /// Fails in the same cases as [`load`](Self::load).
    pub fn check(&self) -> anyhow::Result<()> {
        self.load().map(drop)
    }

    /// Returns the environment variables that pass these options, except the port and
    /// `--encrypt-links`, to another process.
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

    /// Loads the certificates and the key. Returns `None` if TLS is disabled.
    ///
    /// # Errors
    ///
    /// Fails if the options are inconsistent, or a file is unreadable or invalid.
    pub fn load(&self) -> anyhow::Result<Option<Arc<TlsServer>>> {
        let server = self.identity()?.map(TlsServer::new).transpose()?;
        Ok(server.map(Arc::new))
    }

    /// Returns the paths of the TLS files without reading them, or `None` if TLS is disabled.
    ///
    /// # Errors
    ///
    /// Fails if an option is set without another one that it requires.
    pub fn identity(&self) -> anyhow::Result<Option<ServerIdentity>> {
        if self.tls_port.is_none() {
            ensure!(!self.tls_only, "--tls-only requires --tls-port");
            return Ok(None);
        }
        let identity = ServerIdentity {
            certificates: self
                .tls_cert_file
                .clone()
                .context("--tls-port requires --tls-cert-file")?,
            key: self
                .tls_key_file
                .clone()
                .context("--tls-port requires --tls-key-file")?,
            clients: self.client_authorities()?,
        };
        Ok(Some(identity))
    }

    fn client_authorities(&self) -> anyhow::Result<Option<ClientAuthorities>> {
        let names_users = self.tls_auth_clients_user == AuthClientsUser::CommonName;
        let is_required = match (self.tls_auth_clients, &self.tls_ca_cert_file) {
            (Some(AuthClients::No), _) | (None, None) => {
                ensure!(
                    !names_users,
                    "--tls-auth-clients-user requires client certificates: set \
                     --tls-ca-cert-file, and do not set --tls-auth-clients to no"
                );
                return Ok(None);
            }
            (Some(AuthClients::Yes) | None, _) => true,
            (Some(AuthClients::Optional), _) => false,
        };
        let file = self.tls_ca_cert_file.clone();
        let file = file.context("--tls-auth-clients requires --tls-ca-cert-file")?;
        Ok(Some(ClientAuthorities {
            file,
            is_required,
            names_users,
        }))
    }
}
