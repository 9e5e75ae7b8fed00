//! Tests TLS, HTTP proxies, headers from a file and the reuse of connections.

use std::{env, fs, process::Command, sync::Arc, thread};

use futures_util::future::join_all;
use infinicache_origin::{Download, OriginError, Origins, ReadRequest};
use parking_lot::Mutex;
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use tempfile::NamedTempFile;
use tokio::{
    io::{AsyncBufReadExt, AsyncRead, AsyncWrite, AsyncWriteExt, BufReader, copy_bidirectional},
    net::{TcpListener, TcpStream},
    task,
};
use tokio_rustls::{
    TlsAcceptor,
    rustls::{ServerConfig, crypto::ring, pki_types::PrivateKeyDer},
};

use crate::{DATA, ETAG, open, ranged, read, reply, serve};

/// The variable with the origin that a child process reads.
const CHILD: &str = "INFINICACHE_TEST_ORIGIN";

/// What a child process prints after a successful read.
const SUCCESS: &str = "Ok(\"0123456789\")";

/// In a child process, reads its origin, prints the result and returns `true`.
async fn run_as_child() -> bool {
    let Ok(config) = env::var(CHILD) else {
        return false;
    };
    let origin = Origins::default().open(&config.parse().unwrap()).unwrap();
    let result = read(&origin, 0..10, None).await;
    println!("{:?}", result.map(|it| String::from_utf8(it).unwrap()));
    true
}

/// Runs the current test again in a process with only `variables`, and returns its output.
async fn read_in_child(config: &str, variables: &[(&str, &str)]) -> String {
    let mut command = Command::new(env::current_exe().unwrap());
    command.args(["--exact", "--nocapture", thread::current().name().unwrap()]);
    command.env_clear().env(CHILD, config);
    command.envs(variables.iter().copied());
    let output = task::spawn_blocking(move || command.output().unwrap());
    let output = output.await.unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// A private CA, and the file with its certificate.
struct Authority(CertifiedIssuer<'static, KeyPair>, NamedTempFile);

impl Authority {
    fn new(name: &str) -> Self {
        let mut params = CertificateParams::new(Vec::new()).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.distinguished_name.push(DnType::CommonName, name);
        let issuer = CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap();
        let file = NamedTempFile::new().unwrap();
        fs::write(&file, issuer.pem()).unwrap();
        Self(issuer, file)
    }

    fn variable(&self) -> (&str, &str) {
        ("SSL_CERT_FILE", self.1.path().to_str().unwrap())
    }

    #[allow(deprecated, reason = "the origin's client uses this provider too")]
    fn acceptor(&self, host: &str) -> TlsAcceptor {
        let key = KeyPair::generate().unwrap();
        let params = CertificateParams::new([host.to_owned()]).unwrap();
        let chain = vec![params.signed_by(&key, &self.0).unwrap().der().clone()];
        let config = ServerConfig::builder_with_provider(Arc::new(ring::default_provider()))
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth()
            .with_single_cert(chain, PrivateKeyDer::Pkcs8(key.serialize_der().into()));
        Arc::new(config.unwrap()).into()
    }
}

/// A server that keeps connections open. As a proxy, it tunnels to ports of this machine.
#[derive(Clone)]
struct Server {
    address: String,
    /// The target to which every request is redirected.
    location: Option<String>,
    /// Each request in lower case, with the number of its connection.
    log: Arc<Mutex<Vec<(usize, String)>>>,
}

impl Server {
    async fn start(tls: Option<TlsAcceptor>, location: Option<String>) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let server = Self {
            address: listener.local_addr().unwrap().to_string(),
            location,
            log: Arc::default(),
        };
        let shared = server.clone();
        tokio::spawn(async move {
            for number in 0..usize::MAX {
                let socket = listener.accept().await.unwrap().0;
                let (server, tls) = (shared.clone(), tls.clone());
                tokio::spawn(async move {
                    match tls {
                        Some(tls) => server.answer(number, tls.accept(socket).await.ok()?).await,
                        None => server.answer(number, socket).await,
                    }
                });
            }
        });
        server
    }

    async fn answer(&self, number: usize, io: impl AsyncRead + AsyncWrite + Unpin) -> Option<()> {
        let mut io = BufReader::new(io);
        loop {
            let mut request = String::new();
            while io.read_line(&mut request).await.ok().filter(|it| *it > 0)? > 2 {}
            let request = request.to_lowercase();
            self.log.lock().push((number, request.clone()));
            if let Some(rest) = request.strip_prefix("connect 127.0.0.1:") {
                let port: u16 = rest.split(' ').next()?.parse().ok()?;
                let mut target = TcpStream::connect(("127.0.0.1", port)).await.ok()?;
                io.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await.ok()?;
                return copy_bidirectional(&mut io, &mut target)
                    .await
                    .ok()
                    .map(drop);
            }
            let response = match &self.location {
                Some(location) => reply(302, &format!("location: {location}\r\n"), b""),
                None => ranged(&request, ETAG),
            };
            let response = String::from_utf8(response).unwrap();
            let mut response = response.replace("connection: close\r\n", "");
            if request.starts_with("head ") {
                response.truncate(response.find("\r\n\r\n")? + 4);
            }
            io.write_all(response.as_bytes()).await.ok()?;
            io.flush().await.ok()?;
        }
    }

    fn template(&self, scheme: &str) -> String {
        format!("{scheme}://{}/{{key}}", self.address)
    }

    /// Returns the requests since the previous call.
    fn take_requests(&self) -> String {
        self.log.lock().drain(..).map(|it| it.1).collect()
    }
}

#[tokio::test]
async fn https_requires_a_trusted_certificate_and_is_never_downgraded() {
    if run_as_child().await {
        return;
    }
    let (trusted, other) = (Authority::new("trusted"), Authority::new("other"));
    let plain = Server::start(None, None).await;
    let location = format!("http://{}/a", plain.address);
    let cases = [
        (&trusted, "127.0.0.1", None, SUCCESS),
        (&other, "127.0.0.1", None, "invalid peer certificate"),
        (&trusted, "other.invalid", None, "invalid peer certificate"),
        (&trusted, "127.0.0.1", Some(location), "from https://"),
    ];
    let variables = &[trusted.variable()];
    let check = async |(authority, host, location, expected): (&Authority, &str, _, &str)| {
        let server = Server::start(Some(authority.acceptor(host)), location).await;
        let config = server.template("https") + "?sig=hidden origin-redirect-host=127.0.0.1";
        let output = read_in_child(&config, variables).await;
        assert!(output.contains(expected), "{output}");
        assert!(!output.contains("hidden"), "{output}");
        let is_refused = expected.contains("certificate");
        assert_eq!(server.take_requests().is_empty(), is_refused);
    };
    join_all(cases.map(check)).await;
    assert_eq!(plain.take_requests(), "");
}

#[tokio::test]
async fn tunnel_keeps_the_credentials_of_proxy_and_origin_apart() {
    if run_as_child().await {
        return;
    }
    let authority = Authority::new("trusted");
    let server = Server::start(Some(authority.acceptor("127.0.0.1")), None).await;
    let proxy = Server::start(None, None).await;
    let token = NamedTempFile::new().unwrap();
    fs::write(&token, "hidden").unwrap();
    let (template, path) = (server.template("https"), token.path().display());
    let config = format!("{template} origin-token-file={path}");
    let url = format!("http://me:pw@{}", proxy.address);
    let output = read_in_child(&config, &[authority.variable(), ("HTTPS_PROXY", &url)]).await;
    assert!(output.contains(SUCCESS), "{output}");

    let (outer, inner) = (proxy.take_requests(), server.take_requests());
    assert!(outer.starts_with(&format!("connect {} ", server.address)));
    assert!(outer.contains("proxy-authorization: basic bwu6chc="));
    assert!(inner.starts_with("get /a ") && inner.contains("authorization: bearer hidden"));
    assert!(!outer.contains("hidden") && !inner.contains("proxy-"));
}

#[tokio::test]
async fn variables_select_the_proxy() {
    if run_as_child().await {
        return;
    }
    let server = Server::start(None, None).await;
    let proxy = Server::start(None, None).await;
    let url = format!("http://{}", proxy.address);
    let set = ("HTTP_PROXY", url.as_str());
    let cases: [(&[_], _, _); 9] = [
        (&[set], "", true),
        (&[("HTTP_PROXY", &proxy.address)], "", true),
        (&[("HTTP_PROXY", ""), ("http_proxy", &url)], "", true),
        (&[("HTTPS_PROXY", &url)], "", false),
        (&[set, ("NO_PROXY", "other.invalid")], "", true),
        (&[set, ("NO_PROXY", "a.invalid, 127.0.0.1")], "", false),
        (&[set, ("no_proxy", "127.0.0.0/8")], "", false),
        (&[set, ("NO_PROXY", "*")], "", false),
        (&[set], " origin-proxy=none", false),
    ];
    for (variables, settings, is_proxied) in cases {
        let output = read_in_child(&(server.template("http") + settings), variables).await;
        assert!(output.contains(SUCCESS), "{output}");
        let was_asked = [&proxy, &server].map(|it| !it.take_requests().is_empty());
        assert_eq!(was_asked, [is_proxied, !is_proxied], "{variables:?}");
    }
}

#[tokio::test]
async fn headers_are_reloaded_checked_and_not_sent_to_a_redirect_host() {
    let cdn = Server::start(None, None).await;
    let hub = Server::start(None, Some(format!("http://{}/b", cdn.address))).await;
    let file = NamedTempFile::new().unwrap();
    fs::write(&file, "X-Key: old").unwrap();
    let (template, path) = (hub.template("http"), file.path().display());
    let origin = open(&format!(
        "{template} origin-headers-file={path} origin-redirect-host=127.0.0.1"
    ));
    fs::write(&file, "\u{FEFF}X-Key: a:b\r\n# note\r\n\r\nX-Key: c\r\n").unwrap();
    assert_eq!(read(&origin, 0..10, None).await.unwrap(), DATA);
    assert!(hub.take_requests().contains("x-key: a:b\r\nx-key: c\r\n"));
    assert!(!cdn.take_requests().contains("x-key"));

    for text in ["Host: hidden", "Range: hidden", "hidden"] {
        fs::write(&file, text).unwrap();
        let Err(OriginError::InvalidConfig(message)) = read(&origin, 0..10, None).await else {
            panic!("{text} was accepted");
        };
        assert!(message.contains("line 1") && !message.contains("hidden"));
    }
    assert_eq!(hub.take_requests(), "");
}

#[tokio::test]
async fn connections_are_reused() {
    let server = Server::start(None, None).await;
    let origin = open(&server.template("http"));
    let Ok(Download::Range(info, _)) = origin.read(b"a", ReadRequest::default()).await else {
        panic!("the server supports ranges");
    };
    for _ in 0..20 {
        assert_eq!(read(&origin, 2..4, None).await.unwrap(), b"23");
        origin.revalidate(b"a", &info).await.unwrap();
    }
    // A request may start just before the previous connection returns to the pool.
    let last = server.log.lock().iter().map(|it| it.0).max();
    assert!(last < Some(10), "{last:?}");
}

#[tokio::test]
async fn signed_link_is_forgotten_when_its_server_is_silent() {
    let good = Server::start(None, None).await.address;
    let failing = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let first = failing.local_addr().unwrap().to_string();
    let hub = serve(move |number, _| {
        // The first request shows that the server has links, and the second gets one.
        let host = if number < 2 { &first } else { &good };
        reply(302, &format!("location: http://{host}/b\r\n"), b"")
    });
    let hub = hub.await;
    let origin = open(&format!(
        "http://{hub}/{{key}} origin-redirect-host=127.0.0.1"
    ));
    let read = || read(&origin, 0..10, Some("\"1\""));
    let answer_once = async {
        let mut socket = BufReader::new(failing.accept().await.unwrap().0);
        let mut request = String::new();
        while socket.read_line(&mut request).await.unwrap() > 2 {}
        socket.write_all(&ranged(&request, ETAG)).await.unwrap();
    };
    assert_eq!(tokio::join!(read(), answer_once).0.unwrap(), DATA);
    // This drops the request, as its timeout would.
    tokio::select! {
        result = read() => panic!("{result:?}"),
        _ = failing.accept() => {}
    }
    tokio::select! {
        result = read() => assert_eq!(result.unwrap(), DATA),
        _ = failing.accept() => panic!("the link was used again"),
    }
}
