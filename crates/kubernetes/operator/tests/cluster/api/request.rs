//! Parses the method and URI of an API request.

use std::collections::HashMap;

use http::{Method, Uri};

/// The permission to use one verb on one resource.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Right {
    pub(crate) group: String,
    /// The resource, including any subresource.
    pub(crate) resource: String,
    pub(crate) verb: String,
}

/// The location of a collection of objects.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Place {
    pub(crate) group: String,
    pub(crate) version: String,
    pub(crate) namespace: Option<String>,
    pub(crate) plural: String,
}

/// A parsed API request.
#[derive(Clone, Debug)]
pub(crate) struct ApiRequest {
    pub(crate) place: Place,
    pub(crate) name: Option<String>,
    pub(crate) subresource: Option<String>,
    pub(crate) verb: &'static str,
    pub(crate) query: HashMap<String, String>,
}

impl ApiRequest {
    /// Parses a request. Returns `None` for an unknown path or method.
    pub(crate) fn read(method: &Method, uri: &Uri) -> Option<Self> {
        let query = uri.query().unwrap_or_default();
        let query: HashMap<String, String> = query
            .split('&')
            .filter_map(|pair| pair.split_once('='))
            .map(|(key, value)| (key.to_owned(), unescaped(value)))
            .collect();
        let mut parts = uri.path().split('/').skip(1).map(str::to_owned);
        let group = match parts.next()?.as_str() {
            "api" => String::new(),
            "apis" => parts.next()?,
            _ => return None,
        };
        let version = parts.next()?;
        let mut rest: Vec<String> = parts.collect();
        let mut namespace = None;
        if rest.len() > 2 && rest[0] == "namespaces" {
            namespace = Some(rest[1].clone());
            rest.drain(..2);
        }
        let mut rest = rest.into_iter();
        let plural = rest.next()?;
        let (name, subresource) = (rest.next(), rest.next());
        let verb = match (method.as_str(), &name) {
            ("GET", Some(_)) => "get",
            ("GET", None) if query.get("watch").is_some_and(|it| it == "true") => "watch",
            ("GET", None) => "list",
            ("POST", _) => "create",
            ("PATCH", _) => "patch",
            ("DELETE", _) => "delete",
            _ => return None,
        };
        Some(Self {
            place: Place {
                group,
                version,
                namespace,
                plural,
            },
            name,
            subresource,
            verb,
            query,
        })
    }

    pub(crate) fn right(&self) -> Right {
        let subresource = self.subresource.as_deref();
        let subresource = subresource.map_or(String::new(), |it| format!("/{it}"));
        Right {
            group: self.place.group.clone(),
            resource: self.place.plural.clone() + &subresource,
            verb: self.verb.to_owned(),
        }
    }

    pub(crate) fn changes_something(&self) -> bool {
        ["create", "patch", "delete"].contains(&self.verb)
    }
}

fn unescaped(text: &str) -> String {
    let mut bytes = Vec::new();
    let mut rest = text.bytes();
    while let Some(byte) = rest.next() {
        let digits: Vec<u8> = match byte {
            b'%' => rest.by_ref().take(2).collect(),
            _ => Vec::new(),
        };
        let digits = std::str::from_utf8(&digits).unwrap();
        bytes.push(u8::from_str_radix(digits, 16).unwrap_or(byte));
    }
    String::from_utf8(bytes).unwrap()
}
