//! One script of requests, whose answers were recorded from a real API server: so ours is held to it.
//!
//! `script/requests.yaml` has the requests, `script/answers.yaml` what a real one says. Versions and uids,
//! which are others each time, stand there by name.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
    time::Duration,
};

use http_body_util::BodyExt;
use kube::{Client, client::Body};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::time;

use crate::world::World;

/// How long something may take that is waited for.
const DEADLINE: Duration = Duration::from_secs(60);

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Step {
    what: String,
    ask: String,
    #[serde(default)]
    body: Value,
    tells: Option<Vec<String>>,
    known: Option<String>,
    until: Option<u16>,
    #[serde(default)]
    events: usize,
}

/// What was said to a request, as far as it matters.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Answer {
    what: String,
    status: u16,
    tells: Value,
}

#[tokio::test(start_paused = true)]
async fn ours_answers_as_a_real_one_does() {
    let world = World::new();
    {
        // It is not new, and does not remember how it began.
        let store = &mut world.api.state().store;
        store.version = 1_000_000;
        store.forget();
        store.missing.insert("nothing.io".into());
    }
    let answers = play(&world.api.client(), world.namespace(), || world.act()).await;
    assert_recorded(&answers);
}

/// Who asks, where, and what is known so far.
struct Player {
    client: Client,
    namespace: String,
    known: BTreeMap<String, String>,
}

/// Asks everything in a namespace; what is said. The cluster's controllers act in `others`.
pub(crate) async fn play(client: &Client, namespace: &str, others: impl Fn()) -> Vec<Answer> {
    let steps = include_str!("script/requests.yaml");
    let steps: Vec<Step> = serde_saphyr::from_str(steps).unwrap();
    let mut player = Player {
        client: client.clone(),
        namespace: namespace.to_owned(),
        known: BTreeMap::new(),
    };
    let mut answers = Vec::new();
    for step in steps {
        let answer = async {
            loop {
                let answer = player.play(&step).await;
                if step.until.is_none_or(|until| answer.status == until) {
                    return answer;
                }
                others();
                time::sleep(Duration::from_millis(50)).await;
            }
        };
        let answer = time::timeout(DEADLINE, answer).await;
        answers.push(answer.unwrap_or_else(|_| panic!("{}: no answer", step.what)));
    }
    answers
}

fn file() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/cluster/script/answers.yaml")
}

/// Records these answers.
pub(crate) fn record(answers: &[Answer]) {
    let head = "# Written by a test: crates/kubernetes/operator/tests/cluster/truth.rs says how.\n";
    let text = serde_saphyr::to_string(&answers).unwrap();
    fs::write(file(), format!("{head}{text}")).unwrap();
}

/// Fails with all answers that are others than those recorded.
pub(crate) fn assert_recorded(answers: &[Answer]) {
    let recorded = fs::read_to_string(file()).unwrap();
    let recorded: Vec<Answer> = serde_saphyr::from_str(&recorded).unwrap();
    assert_eq!(answers.len(), recorded.len(), "write the answers anew");
    let pairs = answers.iter().zip(&recorded);
    let others: Vec<String> = pairs
        .filter(|(answer, recorded)| answer != recorded)
        .map(|(answer, recorded)| format!("{answer:#?}\nwas recorded as {recorded:#?}"))
        .collect();
    assert!(others.is_empty(), "{}", others.join("\n\n"));
}

impl Player {
    async fn play(&mut self, step: &Step) -> Answer {
        let (verb, place) = step.ask.split_once(' ').unwrap();
        let (root, rest) = match place.strip_prefix("v1/") {
            Some(rest) => ("/api/v1".to_owned(), rest),
            None => {
                let end = place.match_indices('/').nth(1).unwrap().0;
                (format!("/apis/{}", &place[..end]), &place[end + 1..])
            }
        };
        let mut uri = self.fill(&format!("{root}/namespaces/{}/{rest}", self.namespace));
        let (method, content) = match verb {
            "create" => ("POST", "application/json"),
            "merge" => ("PATCH", "application/merge-patch+json"),
            "apply" => ("PATCH", "application/apply-patch+yaml"),
            "delete" => ("DELETE", "application/json"),
            "get" | "list" => ("GET", ""),
            "watch" => {
                uri += "&watch=true";
                ("GET", "")
            }
            other => panic!("{other} is no verb"),
        };
        let body = match &step.body {
            Value::Null => Vec::new(),
            body => self.fill(&body.to_string()).into_bytes(),
        };
        let request = http::Request::builder()
            .method(method)
            .uri(uri)
            .header("content-type", content);
        let response = self.client.send(request.body(Body::from(body)).unwrap());
        let (head, body) = response.await.unwrap().into_parts();
        let status = head.status.as_u16();
        let tells = if step.events > 0 {
            let events = events(body, step.events).await;
            let events = events.iter().map(|event| self.tells(step, status, event));
            events.collect()
        } else {
            let text = body.collect().await.unwrap().to_bytes();
            let document = serde_json::from_slice(&text).unwrap_or(Value::Null);
            self.learn(step, &document);
            self.tells(step, status, &document)
        };
        Answer {
            what: step.what.clone(),
            status,
            tells,
        }
    }

    /// Puts in what is known by name.
    fn fill(&self, text: &str) -> String {
        let known = self.known.iter();
        known.fold(text.to_owned(), |text, (value, name)| {
            text.replace(&format!("{{{name}}}"), value)
        })
    }

    fn learn(&mut self, step: &Step, document: &Value) {
        let Some(name) = &step.known else {
            return;
        };
        for (field, of) in [("uid", "uid"), ("resourceVersion", "version")] {
            let value = document["metadata"][field].as_str().unwrap().to_owned();
            self.known.entry(value).or_insert(format!("{name}.{of}"));
        }
    }

    fn tells(&self, step: &Step, status: u16, document: &Value) -> Value {
        let refusal = || vec!["/reason".to_owned(), "/message".to_owned()];
        let tells = step.tells.clone();
        let tells = tells.unwrap_or_else(|| if status < 400 { Vec::new() } else { refusal() });
        let told = tells.into_iter().map(|field| {
            let value = document.pointer(&field).cloned().unwrap_or(Value::Null);
            let value = self.named(&field, value);
            (field, value)
        });
        told.collect::<serde_json::Map<_, _>>().into()
    }

    /// A value with versions and uids by name: a field that is one, or one in brackets in a message.
    fn named(&self, field: &str, value: Value) -> Value {
        let name = |text: &str| match self.known.get(text) {
            Some(name) => format!("{{{name}}}"),
            None => "{another}".to_owned(),
        };
        match &value {
            Value::String(text) if field.ends_with("resourceVersion") || field.ends_with("uid") => {
                json!(name(text))
            }
            Value::String(text) if field.ends_with("message") => {
                let parts = text.split('(').map(|part| match part.split_once(')') {
                    Some((inner, rest)) if is_number(inner) => format!("{}){rest}", name(inner)),
                    _ => part.to_owned(),
                });
                json!(parts.collect::<Vec<_>>().join("("))
            }
            _ => value,
        }
    }
}

/// Whether this is a version or a uid.
fn is_number(text: &str) -> bool {
    let mut bytes = text.bytes();
    text.bytes().any(|it| it.is_ascii_digit())
        && bytes.all(|it| it.is_ascii_hexdigit() || it == b'-')
}

/// The first events of a watch.
async fn events(mut body: Body, count: usize) -> Vec<Value> {
    let mut text = Vec::new();
    while text.iter().filter(|it| **it == b'\n').count() < count {
        let frame = body.frame().await.expect("there are so many").unwrap();
        text.extend_from_slice(frame.data_ref().unwrap());
    }
    let lines = text.split(|it| *it == b'\n').take(count);
    lines
        .map(|line| serde_json::from_slice(line).unwrap())
        .collect()
}
