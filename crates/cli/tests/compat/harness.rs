//! Starts the real programs, and mock servers for them to call.

use std::{
    ffi::OsStr,
    net::{Ipv4Addr, SocketAddr},
    process::{self, Output, Stdio},
    time::Duration,
};

use axum::{
    Router,
    body::{Body, to_bytes},
    extract::Request,
    http::{StatusCode, header},
};
use infinicache::http;
use redis::{AsyncConnectionConfig, aio::MultiplexedConnection};
use rustix::process::Signal;
use serde_json::Value;
use tempfile::TempDir;
use tokio::{
    io::{AsyncBufReadExt, BufReader},
    net::TcpListener,
    process::{Child, Command},
    sync::watch,
    time,
};

use crate::processes::{DEADLINE, kill, ports};

/// The program under test.
pub(crate) const PROGRAM: &str = env!("CARGO_BIN_EXE_infinicache");

/// Awaits `future`, and panics with `what` if the deadline passes first.
pub(crate) async fn within_deadline<T>(what: &str, future: impl IntoFuture<Output = T>) -> T {
    let outcome = time::timeout(DEADLINE, future).await;
    outcome.unwrap_or_else(|_| panic!("timed out waiting for {what}"))
}

/// Calls `attempt` until it returns a value, and panics with `what` if the deadline passes first.
pub(crate) async fn poll<T>(what: &str, mut attempt: impl AsyncFnMut() -> Option<T>) -> T {
    within_deadline(what, async {
        loop {
            match attempt().await {
                Some(value) => return value,
                None => time::sleep(Duration::from_millis(25)).await,
            }
        }
    })
    .await
}

/// Returns a command that inherits no settings and no credentials from the test's environment.
pub(crate) fn command(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    command
        .env_clear()
        .env("AWS_EC2_METADATA_DISABLED", "true")
        // Makes the program exit if the test is killed.
        .env("INFINICACHE_PARENT", process::id().to_string())
        .stdin(Stdio::null())
        .kill_on_drop(true);
    command
}

/// Runs a command to completion.
pub(crate) async fn run(command: &mut Command) -> Output {
    let output = within_deadline("the program to exit", command.output());
    output.await.unwrap()
}

/// Sends a request, and returns the status and the body of the response.
pub(crate) async fn request(server: SocketAddr, method: &str, path: &str) -> (StatusCode, String) {
    let body = if method == "POST" { "{}" } else { "" };
    let request = Request::builder()
        .method(method)
        .uri(path)
        .header(header::HOST, server.to_string())
        .header(header::CONTENT_TYPE, "application/json")
        .body(Body::from(body))
        .unwrap();
    within_deadline(&format!("{method} {path}"), async {
        let stream = http::connect(server).await.unwrap();
        let response = http::exchange(stream, request).await.unwrap();
        (
            response.status(),
            text(Body::new(response.into_body())).await,
        )
    })
    .await
}

async fn text(body: Body) -> String {
    let bytes = to_bytes(body, usize::MAX).await.unwrap_or_default();
    String::from_utf8_lossy(&bytes).into_owned()
}

/// Serves `router` on a free local port until the test ends.
pub(crate) async fn serve(router: Router) -> SocketAddr {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(axum::serve(listener, router).into_future());
    address
}

/// An HTTP server that records every request and responds with 403.
pub(crate) struct MockServer {
    pub(crate) url: String,
    requests: watch::Receiver<String>,
}

impl MockServer {
    pub(crate) async fn start() -> Self {
        let (log, requests) = watch::channel(String::new());
        let record = async move |request: Request| {
            let (head, body) = request.into_parts();
            let entry = format!("{head:?}\n{}\n", text(body).await);
            log.send_modify(|log| log.push_str(&entry));
            StatusCode::FORBIDDEN
        };
        let url = format!("http://{}", serve(Router::new().fallback(record)).await);
        Self { url, requests }
    }

    /// Waits for a request, and returns the heads and bodies of all requests so far.
    pub(crate) async fn requests(&mut self) -> String {
        let received = self.requests.wait_for(|log| !log.is_empty());
        let log = within_deadline("a request to the mock server", received).await;
        log.unwrap().clone()
    }
}

/// Returns a Kubernetes client for the mock API server at `url`.
pub(crate) fn kubernetes_client(url: &str) -> kube::Client {
    kube::Config::new(url.parse().unwrap()).try_into().unwrap()
}

/// An `infinicache up` with three small nodes. Dropping it kills all its processes.
pub(crate) struct Cache {
    pub(crate) redis: SocketAddr,
    pub(crate) admin: SocketAddr,
    child: Child,
    activator: Option<SocketAddr>,
    /// Holds the temporary files that a killed `up` leaves behind.
    _scratch: TempDir,
}

impl Cache {
    /// Starts the cache and waits until it is ready. `configure` adds flags and variables.
    pub(crate) async fn start(
        program: impl AsRef<OsStr>,
        configure: impl FnOnce(&mut Command) -> &mut Command,
    ) -> Self {
        let mut cache = Self::spawn(program, configure);
        let mut lines = BufReader::new(cache.child.stdout.as_mut().unwrap()).lines();
        let activator = within_deadline("`up` to be ready", async {
            loop {
                let line = lines.next_line().await.unwrap();
                let line = line.expect("`up` exited before it was ready");
                if let Some((_, url)) = line.split_once("http://")
                    && line.starts_with("nodes")
                {
                    return url.trim_end_matches('/').parse().unwrap();
                }
            }
        });
        cache.activator = Some(activator.await);
        cache
    }

    /// Starts the cache without waiting for it.
    pub(crate) fn spawn(
        program: impl AsRef<OsStr>,
        configure: impl FnOnce(&mut Command) -> &mut Command,
    ) -> Self {
        let [redis, admin] = ports().map(|port| SocketAddr::from((Ipv4Addr::LOCALHOST, port)));
        let scratch = TempDir::new().unwrap();
        let mut up = command(program);
        up.args(["up", "--nodes", "3", "--data", "2", "--parity", "1"])
            .args(["--memory", "16MiB", "--buffer-bytes", "64MiB"])
            .args(["--port", &redis.port().to_string()])
            .args(["--admin-port", &admin.port().to_string()])
            .env("TMPDIR", scratch.path())
            .stdout(Stdio::piped());
        Self {
            redis,
            admin,
            child: configure(&mut up).spawn().unwrap(),
            activator: None,
            _scratch: scratch,
        }
    }

    /// Returns the address of the server in `up` that starts nodes on demand.
    pub(crate) fn activator(&self) -> SocketAddr {
        self.activator.expect("the cache is ready")
    }

    /// Returns a JSON page of the activator.
    pub(crate) async fn status(&self, path: &str) -> Value {
        let (status, body) = request(self.activator(), "GET", path).await;
        assert_eq!(status, StatusCode::OK, "activator GET {path}");
        serde_json::from_str(&body).unwrap()
    }

    /// Opens a Redis connection to `database`.
    pub(crate) async fn connect(&self, database: u8) -> MultiplexedConnection {
        let client = redis::Client::open(format!("redis://{}/{database}", self.redis)).unwrap();
        let config = AsyncConnectionConfig::new()
            .set_connection_timeout(Some(DEADLINE))
            .set_response_timeout(Some(DEADLINE));
        let connecting = client.get_multiplexed_async_connection_with_config(&config);
        connecting.await.unwrap()
    }

    /// Shuts the cache down gracefully.
    pub(crate) async fn stop(mut self) {
        kill(self.child.id().unwrap().into(), Signal::TERM);
        let exit = within_deadline("`up` to exit", self.child.wait());
        exit.await.unwrap();
    }
}
