//! `infinicache pin`: lists and removes pins. Also adds them, for `infinicache warm --pin`.

use std::{
    mem,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, bail, ensure};
use clap::{Args, Subcommand};
use infinicache_client::Name;
use infinicache_engine::Error;
use infinicache_host::{clock, random};
use infinicache_hub::MAX_RATE_LIMIT_WAIT;
use infinicache_proxy::is_declared_pin;
use infinicache_remote::{LeaderClient, ProxySet};
use infinicache_wire::pins::{FilePages, Pin, PinDelay, PinState};
use serde_json::{Value, json};
use tokio::time;

use crate::{
    connect::Servers,
    directory::batch::with_retries,
    exit::{self, ExitReason},
    human,
    progress::Progress,
    table::{
        Align::{Left, Right},
        table,
    },
};

const EXAMPLES: &str = "  \
  infinicache pin ls
  infinicache pin rm models/llama/
  infinicache pin rm hf://openai-community/gpt2";

/// How often `warm --pin` asks for the leader's progress.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// How long the leader may take to notice a request.
const ACKNOWLEDGE_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Args)]
#[command(after_help = exit::help(EXAMPLES))]
pub struct PinCommand {
    #[command(subcommand)]
    action: Action,
}

#[derive(Subcommand)]
enum Action {
    /// List the pins, their sizes and their states
    Ls {
        /// Print JSON
        #[arg(long)]
        json: bool,

        #[command(flatten)]
        servers: Servers,
    },
    /// Remove pins. Their content stays cached until its space is needed
    Rm {
        /// A name that `infinicache pin ls` prints, or another spelling of it
        #[arg(required = true, value_name = "NAME")]
        names: Vec<String>,

        #[command(flatten)]
        servers: Servers,
    },
    /// Anything else, such as the name of a model.
    #[command(external_subcommand)]
    Unknown(Vec<String>),
}

impl PinCommand {
    pub fn run(self) -> Result<()> {
        match self.action {
            Action::Unknown(words) => bail!(ExitReason::Invalid(format!(
                "pin {:?}: expected ls or rm; to add a pin, run `infinicache warm --pin NAME`",
                words[0]
            ))),
            Action::Ls { json, servers } => servers.inspect(async |proxies| {
                let pins = leader(&servers, proxies)?.pins().await?;
                if json {
                    return exit::print(&format!(
                        "{:#}\n",
                        Value::from_iter(pins.iter().map(document))
                    ));
                }
                let columns = [
                    ("NAME", Left),
                    ("OBJECTS", Right),
                    ("SIZE", Right),
                    ("CACHED", Right),
                    ("STATE", Left),
                ];
                exit::print(&table(columns, &Vec::from_iter(pins.iter().map(row))))
            }),
            Action::Rm { names, servers } => servers.inspect(async |proxies| {
                let leader = leader(&servers, proxies)?;
                leader.change_pins(|pins| remove(pins, &names)).await??;
                exit::print(&format!("removed {}\n", human::count(names.len(), "pin")))
            }),
        }
    }
}

/// Removes all of `names`, or none.
fn remove(pins: &mut Vec<Pin>, names: &[String]) -> Result<()> {
    for name in names {
        let mut named = pins.iter().filter(|pin| is_named(pin, name)).peekable();
        let unknown = format!("no pin is called {name:?}: see infinicache pin ls");
        ensure!(named.peek().is_some(), ExitReason::Missing(unknown));
        ensure!(
            !named.all(is_declared_pin),
            "{name:?} is declared: remove it from --preload-pinned, or from the Cache's spec.preload"
        );
    }
    pins.retain(|pin| is_declared_pin(pin) || !names.iter().any(|name| is_named(pin, name)));
    Ok(())
}

/// Returns whether `text` is any spelling of the name of `pin`.
fn is_named(pin: &Pin, text: &str) -> bool {
    let meaning = |text: &str| {
        let name = Name::parse(text).ok()?;
        Some(name.key().map_or(name, Name::Key))
    };
    let is_same = |text: &str| meaning(text).is_some_and(|name| Some(name) == meaning(&pin.name));
    pin.name == text || is_same(text) || is_same(&format!("{text}/"))
}

fn document(pin: &Pin) -> Value {
    let [.., state] = row(pin);
    json!({
        "name": pin.name,
        "objects": pin.objects,
        "size": pin.bytes,
        "cached_bytes": pin.cached_bytes,
        "state": state,
    })
}

fn row(pin: &Pin) -> [String; 5] {
    let mut state = match (&pin.state, pin.state.error()) {
        (_, Some(reason)) if pin.is_denied => {
            format!("needs credentials: {}", reason.escape_debug())
        }
        (_, Some(reason)) if pin.is_retried() || is_declared_pin(pin) => {
            format!("retrying: {}", reason.escape_debug())
        }
        (_, Some(reason)) => format!("refused: {}", reason.escape_debug()),
        (PinState::Cached, _) if !pin.retained.is_empty() => "cached (not updated)".into(),
        (PinState::Cached, _) => "cached".into(),
        (PinState::Requested, _) => "requested".into(),
        (PinState::Listing, _) => "listing".into(),
        _ => "fetching".into(),
    };
    if is_declared_pin(pin) {
        state += " (declared)";
    }
    [
        pin.name.escape_debug().to_string(),
        pin.objects.to_string(),
        human::bytes(pin.bytes),
        human::bytes(pin.cached_bytes),
        state,
    ]
}

/// Returns the one cache that `servers` name.
pub(super) fn leader<'a>(servers: &Servers, proxies: &'a ProxySet) -> Result<&'a LeaderClient> {
    let text = "pins require a single --server, and database 0";
    ensure!(
        servers.is_one_default_database(),
        ExitReason::Invalid(text.into())
    );
    Ok(&proxies.all()[0])
}

/// Asks for the pin `name`, and returns it once it is cached or has failed. `retained` replaces the files that the
/// leader only keeps.
pub(super) async fn request(
    leader: &LeaderClient,
    name: &str,
    platform: &str,
    retained: Option<&[FilePages]>,
    is_quiet: bool,
) -> Result<Pin> {
    let request = random::u64().context("cannot get a random number")?;
    let ask = |pins: &mut Vec<Pin>| {
        let known = pins.iter().position(|it| it.name == name);
        let at = known.unwrap_or_else(|| {
            pins.push(Pin::default());
            pins.len() - 1
        });
        pins[at] = Pin {
            name: name.into(),
            platform: platform.into(),
            request,
            state: PinState::Requested,
            delay: None,
            retained: retained.unwrap_or(&pins[at].retained).to_vec(),
            ..pins[at].clone()
        };
    };
    with_retries(async || Ok(leader.change_pins(ask).await?)).await?;
    wait(leader, name, is_quiet).await
}

/// Returns the number of objects of a cached `pin`, or else its error. Removes it unless the leader retries it.
pub(super) async fn finish(leader: &LeaderClient, pin: &Pin) -> Result<usize> {
    let Some(reason) = pin.state.error() else {
        return Ok(pin.objects as usize);
    };
    if pin.is_retried() {
        ensure!(pin.retained.is_empty(), "{reason}; the pin stays");
        bail!("{reason}; the pin stays, and the cache keeps trying");
    }
    let remove = |pins: &mut Vec<Pin>| pins.retain(|it| it != pin);
    leader.change_pins(remove).await?;
    Err(match &pin.state {
        PinState::NoRoom(_) => Error::OutOfMemory(reason.into()).into(),
        PinState::NotFound(_) => ExitReason::Missing(reason.into()).into(),
        _ => anyhow::Error::msg(reason.to_owned()),
    })
}

/// Returns the pin once it is cached or has failed. The leader's timeouts bound its fetches.
async fn wait(leader: &LeaderClient, name: &str, is_quiet: bool) -> Result<Pin> {
    let (began, mut progress, mut shown) = (clock::now(), None, 0);
    // The cached bytes with which the pin was first seen to be throttled, and when.
    let mut stalled: Option<(u64, Instant)> = None;
    let mut has_announced = false;
    loop {
        let pins = with_retries(async || Ok(leader.pins().await?)).await?;
        let pin = pins.into_iter().find(|it| it.name == name);
        let pin = pin.context("the pin was removed or lost")?;
        let is_throttled = pin.delay == Some(PinDelay::Throttled);
        if is_throttled && !mem::replace(&mut has_announced, true) {
            let limit = human::time(MAX_RATE_LIMIT_WAIT);
            exit::notice(format_args!(
                "{name:?}: waiting for a rate limit to end, for up to {limit} without progress"
            ));
        }
        let is_delayed = is_throttled && pin.state.error().is_some() && {
            stalled.take_if(|(bytes, _)| *bytes != pin.cached_bytes);
            let (_, since) = stalled.get_or_insert((pin.cached_bytes, clock::now()));
            clock::now() - *since < MAX_RATE_LIMIT_WAIT
        };
        match pin.state {
            PinState::Failed(_) if is_delayed => {}
            PinState::Requested => ensure!(
                clock::now() - began < ACKNOWLEDGE_TIMEOUT,
                "the leader does not respond to pins, which stay requested: it may be an older release"
            ),
            PinState::Listing => {}
            PinState::Fetching => {
                let new = || Progress::new("pin".into(), Some(pin.bytes), is_quiet);
                let more = pin.cached_bytes.saturating_sub(shown);
                progress.get_or_insert_with(new).advance(more as usize);
                shown += more;
            }
            _ => {
                if let Some(progress) = progress.filter(|_| pin.state == PinState::Cached) {
                    progress.advance(pin.bytes.saturating_sub(shown) as usize);
                    progress.finish();
                }
                return Ok(pin);
            }
        }
        time::sleep(POLL_INTERVAL).await;
    }
}
