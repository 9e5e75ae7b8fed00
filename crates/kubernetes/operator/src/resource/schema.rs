//! Builds the CEL rules with which the API server validates a `Cache`.

use serde::{Deserialize, Deserializer, de::Error};
use serde_json::{Value, json};

// These patterns only check the syntax. The operator parses each value and checks its range.
// They avoid backslashes, which CEL strings would have to escape.

/// The pattern of a size.
const SIZE: &str =
    "(?i)^([0-9]+ *(b|bytes?)?|([0-9]+[.]?|[0-9]*[.][0-9]+) *([kmgtp]i?b?|e[+]?[0-9]+))$";

/// The pattern of a duration, without anchors.
const DURATION: &str = "[0-9]*[.]?[0-9]+|([0-9]*[.]?[0-9]+ *\
    (ms|s|secs?|seconds?|m|mins?|minutes?|h|hrs?|hours?|d|days?|w|weeks?) *)+";

/// The durations that CEL can parse and compare.
const CEL_DURATION: &str = "^([0-9]+(ms|s|m|h))+$";

/// The pattern of a date.
const DATE: &str = "(?i)^[0-9]{4}(-[0-9]{2}){2}[t ][0-9]{2}:[0-9]{2}(:[0-9]{2}([.][0-9]+)?)? *\
    (z|utc|[+-][0-9]{2}(:?[0-9]{2})?)$";

const SIZE_FORMS: &str = "a size such as 512MiB, 1.5Gi or 1G";
const DURATION_FORMS: &str = "a duration such as 90s, 1h30m or 7d";

/// Returns an `x-kubernetes-validations` list from pairs of rule and error message.
pub fn rules(rules: &[(&str, &str)]) -> Value {
    let rule = |(rule, message): &(&str, &str)| json!({ "rule": rule, "message": message });
    rules.iter().map(rule).collect()
}

/// Returns the rule for a quantity of at least `least`.
pub fn at_least(field: &str, least: &str) -> Value {
    let rule = format!(
        "isQuantity(string(self)) && quantity(string(self)).compareTo(quantity('{least}')) >= 0"
    );
    rules(&[(
        &rule,
        &format!("{field}: must be a quantity of at least {least}"),
    )])
}

/// Returns the rule for pod memory: a Kubernetes quantity of at least `least`, or any size.
pub fn memory(field: &str, least: &str) -> Value {
    // In a size, `m` is not a thousandth.
    let rule = format!(
        "isQuantity(string(self)) && !string(self).endsWith('m') \
         ? quantity(string(self)).compareTo(quantity('{least}')) >= 0 \
         : string(self).matches('{SIZE}')"
    );
    rules(&[(&rule, &format!("{field}: {SIZE_FORMS}, at least {least}"))])
}

/// Returns the rule for a size.
pub fn size(field: &str) -> Value {
    let rule = format!("self.matches('{SIZE}')");
    rules(&[(&rule, &format!("{field}: {SIZE_FORMS}"))])
}

/// Returns the rule for a duration. The expression `limit` is checked only if CEL can parse the
/// value. `bound` describes it in the error message.
pub fn duration(field: &str, limit: &str, bound: &str) -> Value {
    let rule =
        format!("self.matches('{CEL_DURATION}') ? {limit} : self.matches('(?i)^({DURATION})$')");
    rules(&[(&rule, &format!("{field}: {DURATION_FORMS}, {bound}"))])
}

/// Returns the rule for a nonzero duration.
pub fn lifetime(field: &str) -> Value {
    let rule = format!("self.matches('(?i)^({DURATION})$') && self.matches('[1-9]')");
    rules(&[(&rule, &format!("{field}: {DURATION_FORMS}, greater than 0"))])
}

/// Returns the rule for a duration or `never`.
pub fn delay(field: &str) -> Value {
    let rule = format!("self.matches('(?i)^(never|{DURATION})$')");
    rules(&[(&rule, &format!("{field}: {DURATION_FORMS}, or never"))])
}

/// Returns the rule for a date and time.
pub fn date(field: &str) -> Value {
    let rule = format!("self.matches('{DATE}')");
    let forms = "a date such as 2027-01-31T12:00:00Z or 2027-01-31T14:00:00+02:00";
    rules(&[(&rule, &format!("{field}: {forms}"))])
}

/// Deserializes a quantity from a string or a number.
///
/// # Errors
///
/// Fails for any other JSON type.
pub fn quantity<'de, D: Deserializer<'de>>(deserializer: D) -> Result<String, D::Error> {
    match Value::deserialize(deserializer)? {
        Value::String(text) => Ok(text),
        Value::Number(number) => Ok(number.to_string()),
        other => Err(D::Error::custom(format!("invalid quantity: {other}"))),
    }
}
