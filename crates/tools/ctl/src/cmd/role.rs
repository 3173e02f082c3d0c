//! `role …`.

use bytes::Bytes;
use ferrite_cli::program::Invocation;
use ferrite_client::{pb, prefix_end};
use ferrite_proto::authpb::{Permission, permission};

use super::{Words, one_word, text};
use crate::exit::Failure;
use crate::session::Session;
use ferrite_cli::flags::ParsedFlags;

const BOTH: &str = "--from-key and --prefix flags are mutually exclusive";
/// A single NUL byte: the first possible key or, as a range end, an open end.
const ZERO: &[u8] = b"\0";

/// Parses the role name, the only argument.
fn name(words: &Words, command: &str) -> Result<String, Failure> {
    let refusal = format!("role {command} command requires role name as its argument");
    one_word(words, &refusal)
}

/// Builds the range from a key, an optional end and the flags.
fn range(values: &ParsedFlags, key: &[u8], more: &Words) -> Result<(Bytes, Bytes), Failure> {
    let (prefix, from_key) = (values.bool("prefix"), values.bool("from-key"));
    let wrong = |text: &str| Err(Failure::args(text));
    let end = match more {
        [_, _, ..] => {
            return wrong("too many arguments: a permission has a key and at most one endkey");
        }
        [_] if prefix => return wrong("unexpected endkey argument with --prefix flag"),
        [_] if from_key => return wrong("unexpected endkey argument with --from-key flag"),
        [end] => Bytes::copy_from_slice(end),
        [] if prefix && from_key => return wrong(BOTH),
        [] if prefix => prefix_end(key),
        [] if from_key => Bytes::from_static(ZERO),
        [] => Bytes::new(),
    };
    // An empty key stands for the first one.
    Ok((Bytes::copy_from_slice(key.max(ZERO)), end))
}

/// `role add`.
pub async fn add(call: &Invocation) -> Result<(), Failure> {
    let name = name(&call.words, "add")?;
    let session = &Session::open(call)?;
    let client = session.patient_client().await?;
    let done = format!("Role {name} created");
    let request = pb::AuthRoleAddRequest { name };
    let r = client.auth().role_add(request).await?.into_inner();
    session.printer.done(&done, r.header.as_ref(), &r)
}

/// `role delete`.
pub async fn delete(call: &Invocation) -> Result<(), Failure> {
    let role = name(&call.words, "delete")?;
    let session = &Session::open(call)?;
    let client = session.patient_client().await?;
    let done = format!("Role {role} deleted");
    let request = pb::AuthRoleDeleteRequest { role };
    let r = client.auth().role_delete(request).await?.into_inner();
    session.printer.done(&done, r.header.as_ref(), &r)
}

/// `role get`.
pub async fn get(call: &Invocation) -> Result<(), Failure> {
    let role = name(&call.words, "get")?;
    let session = &Session::open(call)?;
    let client = session.patient_client().await?;
    let request = pb::AuthRoleGetRequest { role: role.clone() };
    let response = client.auth().role_get(request).await?;
    session.printer.role_get(&role, response.get_ref())
}

/// `role list`.
pub async fn list(call: &Invocation) -> Result<(), Failure> {
    let session = &Session::open(call)?;
    let client = session.patient_client().await?;
    let response = client.auth().role_list(pb::AuthRoleListRequest {}).await?;
    session.printer.role_list(response.get_ref())
}

/// `role grant-permission`.
pub async fn grant(call: &Invocation) -> Result<(), Failure> {
    let [role, kind, key, more @ ..] = &call.words[..] else {
        return Err(Failure::args(
            "role grant command requires role name, permission type, and key [endkey] as its argument",
        ));
    };
    let kind = text(kind);
    let perm_type = permission::Type::from_str_name(&kind.to_uppercase())
        .ok_or_else(|| Failure::args(format!("invalid permission type: {kind}")))?;
    let (key, range_end) = range(&call.values, key, more)?;
    if key == ZERO && range_end.is_empty() {
        return Err(Failure::args(
            "an empty key needs an endkey, or --prefix for all keys",
        ));
    }
    let request = pb::AuthRoleGrantPermissionRequest {
        name: text(role),
        perm: Some(Permission {
            perm_type: perm_type.into(),
            key,
            range_end,
        }),
    };
    let session = &Session::open(call)?;
    let client = session.patient_client().await?;
    let done = format!("Role {} updated", request.name);
    let r = client.auth().role_grant_permission(request).await?;
    let r = r.into_inner();
    session.printer.done(&done, r.header.as_ref(), &r)
}

/// `role revoke-permission`. It prints the key as the user typed it.
pub async fn revoke(call: &Invocation) -> Result<(), Failure> {
    let [role, given, more @ ..] = &call.words[..] else {
        return Err(Failure::args(
            "role revoke-permission command requires role name and key [endkey] as its argument",
        ));
    };
    let (key, range_end) = range(&call.values, given, more)?;
    let request = pb::AuthRoleRevokePermissionRequest {
        role: text(role),
        key,
        range_end,
    };
    let session = &Session::open(call)?;
    let client = session.patient_client().await?;
    let (role, key) = (&request.role, text(given));
    let what = match &request.range_end[..] {
        b"" => format!("key {key}"),
        ZERO => format!("range [{key}, <open ended>"),
        end => format!("range [{key}, {})", text(end)),
    };
    let done = format!("Permission of {what} is revoked from role {role}");
    let r = client.auth().role_revoke_permission(request).await?;
    let r = r.into_inner();
    session.printer.done(&done, r.header.as_ref(), &r)
}
