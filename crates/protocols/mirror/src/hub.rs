//! The mirror of a Hugging Face hub.

mod question;
pub(crate) mod route;

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use futures_util::TryStreamExt;
use http::{
    HeaderMap, HeaderValue, Method, StatusCode,
    header::{AUTHORIZATION, CONTENT_TYPE},
    request::Parts,
};
use infinicache_host::clock;
use infinicache_http::{ByteStream, Request, Response};
use serde_json::json;

use self::{
    question::HubQuestion,
    route::{Operation, Route},
};
use crate::{
    answers::Answers,
    credentials::{Caller, Credentials},
    digest::Digest,
    error::MirrorError,
    fetcher::Location,
    file::Files,
    path, reply,
};

/// The maximum size of a request's body in bytes.
const MAX_FORM_BYTES: usize = 1 << 20;

/// The mirror of one hub.
pub(crate) struct Hub {
    pub(crate) answers: Arc<Answers>,
    pub(crate) files: Arc<Files>,
}

/// Returns an error in the form that a hub's clients show.
pub(crate) fn error(status: StatusCode, message: &str) -> Response {
    let mut response = reply::json(status, &json!({ "error": message }));
    reply::set(&mut response, "x-error-message", message);
    response
}

impl Hub {
    pub(crate) async fn handle(&self, request: Request) -> Response {
        let (request, body) = request.into_parts();
        let query = request.uri.query().filter(|it| !it.is_empty());
        let route = Route::parse(request.uri.path());
        let Some(route) = route.filter(|_| query.is_none_or(|it| it.len() < path::MAX_LEN)) else {
            return error(
                StatusCode::NOT_FOUND,
                "the mirror serves only the files of repositories and their metadata",
            );
        };
        let form = match (&request.method, route.operation == Operation::PathsInfo) {
            (&Method::GET | &Method::HEAD, false) => None,
            (&Method::POST, true) => match read_form(&request.headers, body).await {
                Some(form) => Some(form),
                None => {
                    return error(
                        StatusCode::BAD_REQUEST,
                        "the body is incomplete or longer than 1 MiB",
                    );
                }
            },
            _ => return error(StatusCode::METHOD_NOT_ALLOWED, "the mirror is read-only"),
        };
        let question = HubQuestion {
            query: query
                .filter(|_| route.operation != Operation::File)
                .map(Into::into),
            route,
            form,
        };
        let response = self.respond(&request, question).await;
        response.unwrap_or_else(|failure| error(failure.status(), &failure.to_string()))
    }

    async fn respond(
        &self,
        request: &Parts,
        question: HubQuestion,
    ) -> Result<Response, MirrorError> {
        let began = clock::now();
        let caller = Caller {
            repository: question.route.repository(),
            credentials: request
                .headers
                .get(AUTHORIZATION)
                .cloned()
                .map(Credentials::new),
        };
        let answer = self.answers.get(&question, &caller).await?;
        let (Some(size), Some(commit)) = (answer.size, &answer.version) else {
            let mut response = reply::of_answer(&answer);
            if let Some(next) = &answer.next {
                let url = reply::own_url(request).unwrap_or_default();
                reply::set(
                    &mut response,
                    "link",
                    &format!("<{url}{next}>; rel=\"next\""),
                );
            }
            return Ok(response);
        };
        // The branch may move while the file is fetched.
        let location = Location {
            caller,
            path: question.route.at(commit).path(),
            headers: HeaderMap::new(),
            size,
        };
        let digest = answer
            .header("etag")
            .and_then(|it| Digest::of_etag(it.trim_matches('"')));
        let file = self.files.open(location, digest, answer.is_public);
        reply::of_file(request, &answer, file, began).await
    }
}

async fn read_form(headers: &HeaderMap, mut body: ByteStream) -> Option<(HeaderValue, Bytes)> {
    let mut form = BytesMut::new();
    while let Some(piece) = body.try_next().await.ok()? {
        form.extend_from_slice(&piece);
        (form.len() <= MAX_FORM_BYTES).then_some(())?;
    }
    let default = HeaderValue::from_static("application/x-www-form-urlencoded");
    Some((
        headers.get(CONTENT_TYPE).cloned().unwrap_or(default),
        form.freeze(),
    ))
}
