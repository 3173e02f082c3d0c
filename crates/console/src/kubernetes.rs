//! Reads the objects of Kubernetes for the page. The page sends values that it has, so no request goes to the cluster.

use ferrite_client::Status;
use ferrite_kubernetes::Object;
use serde_json::{Value, json};

use crate::api::bytes_of;

/// Answers `{value, revision, reveal}` with `{yaml, masked}`, or with `null` if the value is no object.
pub fn object(request: &Value) -> Result<Value, Status> {
    let Some(mut object) = read(&request["value"])? else {
        return Ok(Value::Null);
    };
    if let Some(revision) = request["revision"].as_i64() {
        object.set_revision(revision);
    }
    let masked = request["reveal"] != true && object.mask_secret();
    Ok(json!({"yaml": object.yaml(), "masked": masked}))
}

/// Answers a list of values with their titles, and `null` for a value that is no object.
pub fn titles(request: &Value) -> Result<Value, Status> {
    let values = request.as_array().into_iter().flatten();
    values
        .map(|value| Ok(json!(read(value)?.map(|object| object.title()))))
        .collect()
}

fn read(value: &Value) -> Result<Option<Object>, Status> {
    Ok(Object::read(&bytes_of(value)?))
}
