//! Finds the user's token as huggingface_hub does.

use std::{
    env, fs,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    thread,
    time::Duration,
};

use infinicache_host::{clock, text::unquote};

/// The routes to which `hf auth login` and the renewal of its token send a `POST`.
pub const TOKEN_PATHS: [&str; 2] = ["/oauth/device", "/oauth/token"];

/// The routes at which clients check a token.
pub const WHOAMI_PATHS: [&str; 2] = ["/api/whoami-v2", "/api/whoami"];

/// huggingface_hub renews a token once it expires within this many seconds.
const RENEWAL_MARGIN: u64 = 24 * 3600;

/// How long `hf` may take. It waits 30 s for another process that is renewing the token.
const RENEWAL_TIMEOUT: Duration = Duration::from_secs(60);

/// Returns the token in `HF_TOKEN`, or else that of `hf auth login`, unless `HF_HUB_DISABLE_IMPLICIT_TOKEN` is set.
/// It may have invalid characters. Blocks while a token is renewed.
pub fn token() -> Option<String> {
    let disabled = variable("HF_HUB_DISABLE_IMPLICIT_TOKEN").unwrap_or_default();
    if ["1", "ON", "YES", "TRUE"].contains(&&*disabled.to_ascii_uppercase()) {
        return None;
    }
    let text = variable("HF_TOKEN").or_else(|| variable("HUGGING_FACE_HUB_TOKEN"));
    let text = text.or_else(saved_token)?;
    let token = match unquote(&text).split_once(' ') {
        Some((scheme, token)) if scheme.eq_ignore_ascii_case("bearer") => token.trim(),
        _ => unquote(&text),
    };
    (!token.is_empty()).then(|| token.to_owned())
}

fn variable(name: &str) -> Option<String> {
    let value = env::var_os(name)?.to_string_lossy().into_owned();
    (!unquote(&value).is_empty()).then_some(value)
}

fn saved_token() -> Option<String> {
    let cache = variable("XDG_CACHE_HOME").unwrap_or_else(|| "~/.cache".into());
    let home = variable("HF_HOME").unwrap_or_else(|| format!("{cache}/huggingface"));
    let file = variable("HF_TOKEN_PATH").unwrap_or_else(|| format!("{home}/token"));
    let file = match file.strip_prefix("~/") {
        Some(rest) => env::home_dir()?.join(rest),
        None => PathBuf::from(file),
    };
    if expires_soon(&file.with_file_name("stored_tokens")) {
        renew();
    }
    fs::read_to_string(file).ok()
}

fn expires_soon(stored_tokens: &Path) -> bool {
    let text = fs::read_to_string(stored_tokens).unwrap_or_default();
    let fields = text.lines().filter_map(|line| line.split_once('='));
    let expiries = fields.filter(|(name, _)| name.trim() == "expires_at");
    expiries
        .filter_map(|(_, time)| time.trim().parse::<u64>().ok())
        .any(|time| time < clock::unix_seconds() + RENEWAL_MARGIN)
}

/// Lets `hf` renew the saved token. A renewal invalidates the old refresh token, so only the program that owns those
/// files and their lock may do it. After a failure, the hub's refusal of the old token explains the rest.
fn renew() -> Option<()> {
    let mut command = Command::new("hf");
    command.args(["auth", "token"]);
    command.env("HF_HUB_DISABLE_UPDATE_CHECK", "1");
    let quiet = command.stdout(Stdio::null()).stderr(Stdio::null());
    let mut child = quiet.stdin(Stdio::null()).spawn().ok()?;
    let deadline = clock::now() + RENEWAL_TIMEOUT;
    while child.try_wait().ok()?.is_none() {
        if clock::now() > deadline {
            child.kill().ok()?;
        }
        thread::sleep(Duration::from_millis(10));
    }
    Some(())
}
