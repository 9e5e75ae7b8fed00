//! Applies defaults to an object, and validates it, before it is stored.

use serde_json::{Value, json};

use super::schema;

/// Returns `object` as it would be stored, or the validation error.
pub(crate) fn admitted(plural: &str, mut object: Value) -> Result<Value, String> {
    match plural {
        "caches" => return schema::admit(object),
        "deployments" => {
            let spec = &mut object["spec"];
            fill(spec, "replicas", json!(1));
            fill(spec, "progressDeadlineSeconds", json!(600));
            for container in spec["template"]["spec"]["containers"]
                .as_array_mut()
                .unwrap()
            {
                fill(
                    container,
                    "terminationMessagePath",
                    json!("/dev/termination-log"),
                );
                for port in container["ports"].as_array_mut().into_iter().flatten() {
                    fill(port, "protocol", json!("TCP"));
                }
            }
        }
        _ => {}
    }
    Ok(object)
}

fn fill(object: &mut Value, field: &str, value: Value) {
    if object[field].is_null() {
        object[field] = value;
    }
}
