//! `downgrade …`.

use ferrite_cli::program::Invocation;
use ferrite_client::pb::{DowngradeRequest, downgrade_request::DowngradeAction};

use super::{Words, text};
use crate::exit::Failure;
use crate::session::Session;

/// Parses the target version, the only argument.
fn version(words: &Words) -> Result<String, Failure> {
    match words {
        [] => Err(Failure::args("TARGET_VERSION not provided")),
        [version] if version.is_empty() => Err(Failure::args("target version not provided")),
        [version] => Ok(text(version)),
        _ => Err(Failure::args("too many arguments")),
    }
}

async fn run(
    call: &Invocation,
    action: DowngradeAction,
    version: String,
    step: &str,
) -> Result<(), Failure> {
    let session = Session::open(call)?;
    let client = session.client().await?;
    let request = DowngradeRequest {
        action: action.into(),
        version,
    };
    let response = client.maintenance().downgrade(request).await?;
    session.printer.downgrade(step, response.get_ref())
}

/// `downgrade validate`.
pub async fn validate(call: &Invocation) -> Result<(), Failure> {
    let version = version(&call.words)?;
    run(call, DowngradeAction::Validate, version, "validate").await
}

/// `downgrade enable`.
pub async fn enable(call: &Invocation) -> Result<(), Failure> {
    let version = version(&call.words)?;
    run(call, DowngradeAction::Enable, version, "enable").await
}

/// `downgrade cancel`.
pub async fn cancel(call: &Invocation) -> Result<(), Failure> {
    run(call, DowngradeAction::Cancel, String::new(), "cancel").await
}
