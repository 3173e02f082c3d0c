//! Streams that a server resets. The connection and its other streams stay open.

use std::error::Error;

use h2::Reason;
use tonic::Status;

/// The reason for which the server reset the stream of a failed call; `None` if the connection broke.
pub(crate) fn reason(error: &(dyn Error + 'static)) -> Option<Reason> {
    let mut source = Some(error);
    while let Some(error) = source {
        if let Some(error) = error.downcast_ref::<h2::Error>() {
            return error.reason().filter(|_| error.is_reset());
        }
        source = error.source();
    }
    None
}

/// Returns the status that grpc-go's client has for a stream reset for `reason`.
pub(super) fn status(reason: Reason) -> Status {
    let text = format!("stream terminated by RST_STREAM with error code: {reason:?}");
    match reason {
        Reason::REFUSED_STREAM => Status::unavailable(text),
        Reason::CANCEL => Status::cancelled(text),
        Reason::FLOW_CONTROL_ERROR | Reason::ENHANCE_YOUR_CALM => Status::resource_exhausted(text),
        Reason::INADEQUATE_SECURITY => Status::permission_denied(text),
        _ => Status::internal(text),
    }
}
