//! What an API server checks of a `Cache`: rules in CEL, and how lists are merged.

use serde::{Deserialize, Deserializer, de::Error};
use serde_json::{Value, json};

// These patterns check the form. The operator parses the value, and reports one that is out of range.
// They avoid backslashes, which CEL strings would have to escape.

/// The form of a size.
const SIZE: &str =
    "(?i)^([0-9]+ *(b|bytes?)?|([0-9]+[.]?|[0-9]*[.][0-9]+) *([kmgtp]i?b?|e[+]?[0-9]+))$";

/// The form of a duration, without anchors.
const DURATION: &str = "[0-9]*[.]?[0-9]+|([0-9]*[.]?[0-9]+ *\
    (ms|s|secs?|seconds?|m|mins?|minutes?|h|hrs?|hours?|d|days?|w|weeks?) *)+";

/// The durations that CEL can parse and compare.
const CEL_DURATION: &str = "^([0-9]+(ms|s|m|h))+$";

/// The form of a date.
const DATE: &str = "(?i)^[0-9]{4}(-[0-9]{2}){2}[t ][0-9]{2}:[0-9]{2}(:[0-9]{2}([.][0-9]+)?)? *\
    (z|utc|[+-][0-9]{2}(:?[0-9]{2})?)$";

const SIZE_FORMS: &str = "a size such as 512MiB, 1.5Gi or 1G";
const DURATION_FORMS: &str = "a duration such as 90s, 1h30m or 7d";

/// Rules, each with the message for a document that breaks it.
pub fn rules(rules: &[(&str, &str)]) -> Value {
    let rule = |(rule, message): &(&str, &str)| json!({ "rule": rule, "message": message });
    rules.iter().map(rule).collect()
}

/// The rule for a quantity of which there has to be at least so much.
pub fn at_least(field: &str, least: &str) -> Value {
    let rule = format!(
        "isQuantity(string(self)) && quantity(string(self)).compareTo(quantity('{least}')) >= 0"
    );
    rules(&[(&rule, &format!("{field}: a quantity of at least {least}"))])
}

/// The rule for the memory of a pod: a Kubernetes quantity of at least `least`, or any size.
pub fn memory(field: &str, least: &str) -> Value {
    // In a size, `m` is not a thousandth.
    let rule = format!(
        "isQuantity(string(self)) && !string(self).endsWith('m') \
         ? quantity(string(self)).compareTo(quantity('{least}')) >= 0 \
         : string(self).matches('{SIZE}')"
    );
    rules(&[(&rule, &format!("{field}: {SIZE_FORMS}, at least {least}"))])
}

/// The rule for a size.
pub fn size(field: &str) -> Value {
    let rule = format!("self.matches('{SIZE}')");
    rules(&[(&rule, &format!("{field}: {SIZE_FORMS}"))])
}

/// The rule for a duration. `limit` is checked here if CEL can parse the value; `bound` describes it.
pub fn duration(field: &str, limit: &str, bound: &str) -> Value {
    let rule =
        format!("self.matches('{CEL_DURATION}') ? {limit} : self.matches('(?i)^({DURATION})$')");
    rules(&[(&rule, &format!("{field}: {DURATION_FORMS}, {bound}"))])
}

/// The rule for a duration that is not 0.
pub fn lifetime(field: &str) -> Value {
    let rule = format!("self.matches('(?i)^({DURATION})$') && self.matches('[1-9]')");
    rules(&[(&rule, &format!("{field}: {DURATION_FORMS}, greater than 0"))])
}

/// The rule for a duration or `never`.
pub fn delay(field: &str) -> Value {
    let rule = format!("self.matches('(?i)^(never|{DURATION})$')");
    rules(&[(&rule, &format!("{field}: {DURATION_FORMS}, or never"))])
}

/// The rule for a date and time.
pub fn date(field: &str) -> Value {
    let rule = format!("self.matches('{DATE}')");
    let forms = "a date such as 2027-01-31T12:00:00Z or 2027-01-31T14:00:00+02:00";
    rules(&[(&rule, &format!("{field}: {forms}"))])
}

/// Reads a quantity, be it a text or a whole number.
///
/// # Errors
///
/// If it is neither.
pub fn quantity<'de, D: Deserializer<'de>>(deserializer: D) -> Result<String, D::Error> {
    match Value::deserialize(deserializer)? {
        Value::String(text) => Ok(text),
        Value::Number(number) => Ok(number.to_string()),
        other => Err(D::Error::custom(format!("{other} is no quantity"))),
    }
}
