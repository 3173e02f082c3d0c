//! Reads the objects of Kubernetes for the page. The page sends values that it has, so no request goes to the cluster.

use ferrite_client::Status;
use ferrite_kubernetes::{Object, masked_as_yaml};
use serde_json::{Value, json};

use crate::api::bytes_of;

/// Answers `{value, revision, reveal}` with `{yaml, masked}`, or with `null` if the value is no object
/// and needs no mask.
pub fn object(request: &Value) -> Result<Value, Status> {
    let value = bytes_of(&request["value"])?;
    let Some(mut object) = Object::read(&value) else {
        let yaml = masked_as_yaml(b"", &value).filter(|_| request["reveal"] != true);
        return Ok(yaml.map_or(Value::Null, |yaml| json!({"yaml": yaml, "masked": true})));
    };
    if let Some(revision) = request["revision"].as_i64() {
        object.set_revision(revision);
    }
    let masked = request["reveal"] != true && object.mask_secret();
    Ok(json!({"yaml": object.yaml(), "masked": masked}))
}

/// Answers a list of values with their titles, and `null` for a value that is no object and needs no mask.
pub fn titles(request: &Value) -> Result<Value, Status> {
    let values = request.as_array().into_iter().flatten();
    values
        .map(|value| Ok(json!(title(&bytes_of(value)?))))
        .collect()
}

fn title(value: &[u8]) -> Option<String> {
    match Object::read(value) {
        Some(object) => Some(object.title()),
        None => masked_as_yaml(b"", value).map(|yaml| yaml.trim_end().to_owned()),
    }
}
