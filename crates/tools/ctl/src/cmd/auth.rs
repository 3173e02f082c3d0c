//! `auth …`.

use ferrite_cli::program::Invocation;
use ferrite_client::{ServerError, pb};

use crate::console;
use crate::exit::Failure;
use crate::session::Session;

const ROOT: &str = "root";

/// `auth enable`. Grants the root role to the root user first if it is missing.
pub async fn enable(call: &Invocation) -> Result<(), Failure> {
    let session = &Session::open(call)?;
    let client = session.client().await?;
    let enable = async || client.auth().auth_enable(pb::AuthEnableRequest {}).await;
    if let Err(status) = enable().await {
        if !ServerError::NoRootRole.is(&status) {
            return Err(status.into());
        }
        let role = pb::AuthRoleAddRequest {
            name: ROOT.to_owned(),
        };
        client.auth().role_add(role).await?;
        let grant = pb::AuthUserGrantRoleRequest {
            user: ROOT.to_owned(),
            role: ROOT.to_owned(),
        };
        client.auth().user_grant_role(grant).await?;
        enable().await?;
    }
    console::line("Authentication Enabled");
    Ok(())
}

/// `auth disable`.
pub async fn disable(call: &Invocation) -> Result<(), Failure> {
    let session = &Session::open(call)?;
    let client = session.client().await?;
    client
        .auth()
        .auth_disable(pb::AuthDisableRequest {})
        .await?;
    console::line("Authentication Disabled");
    Ok(())
}

/// `auth status`.
pub async fn status(call: &Invocation) -> Result<(), Failure> {
    let session = &Session::open(call)?;
    let client = session.client().await?;
    let response = client.auth().auth_status(pb::AuthStatusRequest {}).await?;
    session.printer.auth_status(response.get_ref())
}
