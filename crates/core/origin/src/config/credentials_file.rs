//! Parses an `origin-credentials-file`: an environment file, or an AWS credentials or config file.
//!
//! ```text
//! export AWS_ACCESS_KEY_ID="id"   # a comment        [profile reader]
//! AWS_SECRET_ACCESS_KEY=secret                       aws_access_key_id = id
//!                                                    s3 =
//!                                                      endpoint_url = http://minio:9000
//! ```
//!
//! Errors quote nothing from the file, because any word may be a secret.

use crate::{
    config::secrets::{is_ignored, plain_value, without_prefix},
    error::OriginError,
};

/// What shells write before the name of a variable.
const KEYWORDS: [&str; 5] = ["export ", "export\t", "declare -x ", "set ", "$env:"];

/// A setting of the chosen profile.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Variable<'a> {
    /// The number of its line.
    pub(crate) line: usize,
    /// In lower case.
    pub(crate) name: String,
    /// Not empty, and without control characters.
    pub(crate) value: &'a str,
}

/// A variable, and the section that it is in.
struct Entry<'a> {
    /// `None` before the first section.
    section: Option<Section<'a>>,
    variable: Variable<'a>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Section<'a> {
    Profile(&'a str),
    /// Endpoints to which a profile can refer.
    Services(&'a str),
    Other,
}

impl<'a> Section<'a> {
    /// Parses the text between the brackets.
    fn parse(text: &'a str) -> Self {
        let (kind, name) = text.trim().split_once([' ', '\t']).unwrap_or_default();
        match &*kind.to_ascii_lowercase() {
            "profile" => Self::Profile(plain_value(name, &[])),
            "services" => Self::Services(plain_value(name, &[])),
            "sso-session" => Self::Other,
            _ => Self::Profile(text.trim()),
        }
    }
}

pub(crate) fn invalid_line(number: usize, reason: &str) -> OriginError {
    OriginError::config(format!("origin-credentials-file: line {number}: {reason}"))
}

/// Returns the variables outside any section, and those of one profile: the only one, or else
/// `wanted`, or else `default`. Later ones override earlier ones.
pub(crate) fn parse<'a>(
    text: &'a str,
    wanted: Option<&str>,
) -> Result<Vec<Variable<'a>>, OriginError> {
    let (entries, profiles) = entries(text)?;
    let profile = choose(profiles, wanted)?.map(Section::Profile);
    let of = |section| {
        let entries = entries.iter().filter(move |it| it.section == section);
        entries.map(|it| it.variable.clone())
    };
    let mut variables = Vec::from_iter(of(None));
    variables.extend(profile.into_iter().flat_map(|it| of(Some(it))));
    let services = variables.iter().rfind(|it| it.name == "services");
    if let Some(services) = services.map(|it| Section::Services(it.value)) {
        variables.extend(of(Some(services)));
    }
    Ok(variables)
}

fn choose<'a>(
    mut profiles: Vec<&'a str>,
    wanted: Option<&str>,
) -> Result<Option<&'a str>, OriginError> {
    profiles.sort_unstable();
    profiles.dedup();
    if profiles.len() <= 1 {
        return Ok(profiles.pop());
    }
    let wanted = wanted.unwrap_or("default");
    let exact = profiles.iter().find(|it| **it == wanted);
    let found = exact.or_else(|| profiles.iter().find(|it| it.eq_ignore_ascii_case(wanted)));
    found.map(|it| Some(*it)).ok_or_else(|| {
        OriginError::config(format!(
            "origin-credentials-file: no profile {wanted:?}: set AWS_PROFILE to one of its {} profiles",
            profiles.len()
        ))
    })
}

/// Returns all variables, and the names of all profiles.
fn entries(text: &str) -> Result<(Vec<Entry<'_>>, Vec<&str>), OriginError> {
    let (mut entries, mut profiles, mut section) = (Vec::new(), Vec::new(), None);
    // The last name without a value, and its indentation. Deeper lines are its settings.
    let mut parent: Option<(String, usize)> = None;
    for (number, indented) in (1..).zip(text.lines()) {
        let line = indented.trim();
        if is_ignored(line) {
            continue;
        } else if let Some((name, _)) = line.strip_prefix('[').and_then(|it| it.split_once(']')) {
            (section, parent) = (Some(Section::parse(name)), None);
            if let Some(Section::Profile(name)) = section {
                profiles.push(name);
            }
            continue;
        }
        let assignment = KEYWORDS.into_iter().fold(line, without_prefix);
        let Some((name, value)) = assignment.split_once(['=', ':']) else {
            // Such as `export NAME`, `set -a` and `unset NAME`.
            if without_prefix(assignment, "unset ") != line {
                continue;
            }
            return Err(invalid_line(number, "expected NAME=VALUE or [PROFILE]"));
        };
        let mut name = name.trim().to_ascii_lowercase();
        let value = plain_value(value, &['#', ';']);
        let depth = indented.len() - indented.trim_start().len();
        parent.take_if(|it| depth <= it.1);
        match &parent {
            Some((parent, _)) if parent == "s3" && name == "endpoint_url" => {
                name = "aws_endpoint_url_s3".into();
            }
            Some(_) => continue,
            None if name == "aws_security_token" => name = "aws_session_token".into(),
            None => {}
        }
        if value.is_empty() {
            parent = parent.or(Some((name, depth)));
        } else if value.contains(char::is_control) {
            // `object_store` panics if it cannot put a key or token into a header.
            return Err(invalid_line(number, "the value has a control character"));
        } else {
            let line = number;
            let variable = Variable { line, name, value };
            entries.push(Entry { section, variable });
        }
    }
    Ok((entries, profiles))
}

/// Parses `bytes` as each kind of file with credentials, and checks what callers rely on.
///
/// # Panics
///
/// If the result is inconsistent.
#[cfg(any(test, fuzzing))]
#[cfg_attr(not(fuzzing), allow(unreachable_pub))]
pub fn check_credentials_file(bytes: &[u8]) {
    let (text, mut headers) = (String::from_utf8_lossy(bytes), hyper::HeaderMap::new());
    for variable in parse(&text, None).unwrap_or_default() {
        assert!(!variable.value.is_empty() && !variable.value.contains(char::is_control));
    }
    let _ = crate::config::secrets::add_token(&text, &mut headers);
    let _ = crate::config::secrets::add_headers(&text, &mut headers);
    assert!(headers.values().all(|it| it.is_sensitive()));
}

#[cfg(test)]
mod tests {
    use proptest::{prelude::*, test_runner::RngSeed};

    use super::*;

    fn read(text: &str, profile: Option<&str>) -> String {
        let pair = |it: Variable<'_>| format!("{}={}", it.name, it.value);
        match parse(text, profile) {
            Ok(all) => Vec::from_iter(all.into_iter().map(pair)).join(" "),
            Err(error) => error.to_string(),
        }
    }

    #[test]
    fn one_profile_is_read() {
        let both = "[other]\na=1\nb=1\n[DEFAULT] ; ours\na=2\n[profile \"x y\"]\na=3\n[other]\nc=1";
        for (text, profile, expected) in [
            (both, None, "a=2"),
            (both, Some("other"), "a=1 b=1 c=1"),
            (both, Some("x y"), "a=3"),
            ("[only]\na=1\n[sso-session s]\nb=1", Some("other"), "a=1"),
            ("a=1\n[default]\n[other]\nb=1", None, "a=1"),
        ] {
            assert_eq!(read(text, profile), expected, "{text}");
        }
        assert!(read(both, Some("none")).contains("no profile \"none\""));
        assert!(read("[a]\na=1\n[b]\na=2", None).contains("set AWS_PROFILE"));
    }

    #[test]
    fn only_the_endpoint_of_s3_is_taken_from_nested_settings() {
        let nested = "sts =\n  endpoint_url = a\ns3 =\n  region = b\n  endpoint_url = c\n";
        let expected = "aws_endpoint_url_s3=c";
        let text = format!("[default]\n{nested}token =\nregion = d");
        assert_eq!(read(&text, None), format!("{expected} region=d"));
        let text = format!("[services s]\n{nested}[services t]\nx=1\n[default]\nservices = s");
        assert_eq!(read(&text, None), format!("services=s {expected}"));
    }

    #[test]
    fn errors_name_the_line_and_no_secret() {
        for text in ["a=1\nhunter2", "a=1\nb=hunter2\u{1}"] {
            let error = read(text, None);
            assert!(error.contains("line 2") && !error.contains("hunter2"));
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn value_survives_any_way_of_writing_it(
            start in "(\n|# a=b\n|; c\n|set -a\n|unset A\n){0,2}(\\[default\\]\n)?[ \t]?(export |SET |\\$Env:)?(key|KEY) ?[=:] ?",
            value in "[a/+][a/+=:#;é]{0,6}",
            quote in "[\"']?",
            end in "( # it's \"b\"|\t; c| )?(\n|\r\n){0,2}",
        ) {
            let text = format!("{start}{quote}{value}{quote}{end}");
            prop_assert_eq!(read(&text, None), format!("key={value}"));
        }

        #[test]
        fn any_text_is_parsed_consistently(text in "([\\[\\]=:#; \t\n\"'aé\u{1}]|s3|export |profile ){0,20}") {
            check_credentials_file(text.as_bytes());
        }
    }
}
