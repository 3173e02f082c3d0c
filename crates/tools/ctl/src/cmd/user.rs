//! `user …`.

use ferrite_cli::program::Invocation;
use ferrite_client::pb;
use ferrite_proto::authpb;

use super::{Words, one_word, text};
use crate::console;
use crate::exit::Failure;
use crate::prompt;
use crate::session::Session;
use ferrite_cli::flags::ParsedFlags;

/// Parses the user name, the only argument.
fn name(words: &Words, command: &str) -> Result<String, Failure> {
    let refusal = format!("user {command} command requires user name as its argument");
    one_word(words, &refusal)
}

/// Parses the user name and the role name.
fn user_and_role(words: &Words, refusal: &str) -> Result<(String, String), Failure> {
    let [user, role] = words else {
        return Err(Failure::args(refusal));
    };
    Ok((text(user), text(role)))
}

fn password(values: &ParsedFlags, user: &str) -> Result<String, Failure> {
    if values.bool("interactive") {
        prompt::new_password(user)
    } else {
        prompt::piped_password()
    }
}

/// `user add`. The flags select where the password comes from.
pub async fn add(call: &Invocation) -> Result<(), Failure> {
    let given = name(&call.words, "add")?;
    let no_password = call.values.bool("no-password");
    let flag = call.values.text("new-user-password");
    if no_password && !flag.is_empty() {
        return Err(Failure::args(
            "--no-password and --new-user-password exclude each other",
        ));
    }
    let (name, password) = if no_password {
        (given, String::new())
    } else if !flag.is_empty() {
        (given, flag)
    } else if let Some((name, password)) = given.split_once(':') {
        if name.is_empty() {
            return Err(Failure::args("empty user name is not allowed"));
        }
        (name.to_owned(), password.to_owned())
    } else {
        let password = password(&call.values, &given)?;
        (given, password)
    };
    let request = pb::AuthUserAddRequest {
        name,
        password,
        options: Some(authpb::UserAddOptions { no_password }),
        ..Default::default()
    };
    let session = &Session::open(call)?;
    let client = session.patient_client().await?;
    let done = format!("User {} created", request.name);
    let r = client.auth().user_add(request).await?.into_inner();
    session.printer.done(&done, r.header.as_ref(), &r)
}

/// `user delete`.
pub async fn delete(call: &Invocation) -> Result<(), Failure> {
    let name = name(&call.words, "delete")?;
    let session = &Session::open(call)?;
    let client = session.patient_client().await?;
    let done = format!("User {name} deleted");
    let request = pb::AuthUserDeleteRequest { name };
    let r = client.auth().user_delete(request).await?.into_inner();
    session.printer.done(&done, r.header.as_ref(), &r)
}

/// `user get`.
pub async fn get(call: &Invocation) -> Result<(), Failure> {
    let name = name(&call.words, "get")?;
    let session = &Session::open(call)?;
    let client = session.patient_client().await?;
    let request = pb::AuthUserGetRequest { name: name.clone() };
    let user = client.auth().user_get(request).await?.into_inner();
    if !session.values.bool("detail") {
        return session.printer.user_get(&name, &user);
    }
    console::line(&format!("User: {name}"));
    for role in user.roles {
        console::line("");
        let request = pb::AuthRoleGetRequest { role: role.clone() };
        let response = client.auth().role_get(request).await?;
        session.printer.role_get(&role, response.get_ref())?;
    }
    Ok(())
}

/// `user list`.
pub async fn list(call: &Invocation) -> Result<(), Failure> {
    let session = &Session::open(call)?;
    let client = session.patient_client().await?;
    let response = client.auth().user_list(pb::AuthUserListRequest {}).await?;
    session.printer.user_list(response.get_ref())
}

/// `user passwd`.
pub async fn passwd(call: &Invocation) -> Result<(), Failure> {
    let name = name(&call.words, "passwd")?;
    let request = pb::AuthUserChangePasswordRequest {
        password: password(&call.values, &name)?,
        name,
        ..Default::default()
    };
    let session = &Session::open(call)?;
    let client = session.patient_client().await?;
    let r = client.auth().user_change_password(request).await?;
    let r = r.into_inner();
    let printer = session.printer;
    printer.done("Password updated", r.header.as_ref(), &r)
}

/// `user grant-role`.
pub async fn grant_role(call: &Invocation) -> Result<(), Failure> {
    let refusal = "user grant command requires user name and role name as its argument";
    let (user, role) = user_and_role(&call.words, refusal)?;
    let session = &Session::open(call)?;
    let client = session.patient_client().await?;
    let done = format!("Role {role} is granted to user {user}");
    let request = pb::AuthUserGrantRoleRequest { user, role };
    let r = client.auth().user_grant_role(request).await?.into_inner();
    session.printer.done(&done, r.header.as_ref(), &r)
}

/// `user revoke-role`.
pub async fn revoke_role(call: &Invocation) -> Result<(), Failure> {
    let refusal = "user revoke-role requires user name and role name as its argument";
    let (name, role) = user_and_role(&call.words, refusal)?;
    let session = &Session::open(call)?;
    let client = session.patient_client().await?;
    let done = format!("Role {role} is revoked from user {name}");
    let request = pb::AuthUserRevokeRoleRequest { name, role };
    let r = client.auth().user_revoke_role(request).await?.into_inner();
    session.printer.done(&done, r.header.as_ref(), &r)
}
