//! Converts the JSON values that a client sends to request messages.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use ferrite_gateway::{Message, ValueDecoder, to_message};
use tokio::sync::oneshot;
use tokio_stream::Stream;

use super::json_input::{Disconnected, JsonInput};

/// A stream of messages, converted from JSON.
pub struct JsonMessages {
    json: JsonInput,
    values: ValueDecoder,
    input: &'static Message,
    over: bool,
    /// Notified when the client disconnects in the middle of its request.
    disconnected: Option<oneshot::Sender<()>>,
}

impl JsonMessages {
    /// Converts each value to a message. An invalid value ends the stream. If the client disconnects in the middle of
    /// its request, the receiver is notified and the call ends.
    pub fn new(
        json: JsonInput,
        input: &'static Message,
        limit: usize,
    ) -> (Self, oneshot::Receiver<()>) {
        let (disconnected, receiver) = oneshot::channel();
        let messages = JsonMessages {
            json,
            values: ValueDecoder::new(limit),
            input,
            over: false,
            disconnected: Some(disconnected),
        };
        (messages, receiver)
    }

    fn poll_message(&mut self, cx: &mut Context<'_>) -> Poll<Option<Bytes>> {
        while !self.over {
            let value = match self.values.next_value() {
                Ok(Some(value)) => Some(value),
                Ok(None) => match ready!(self.json.poll_piece(cx)) {
                    Some(Ok(piece)) => {
                        self.values.push(&piece);
                        continue;
                    }
                    Some(Err(Disconnected)) => {
                        if let Some(gone) = self.disconnected.take() {
                            let _ended = gone.send(());
                        }
                        return Poll::Pending;
                    }
                    None => {
                        self.over = true;
                        self.values.end().ok().flatten()
                    }
                },
                Err(_) => None,
            };
            match value.map(|value| to_message(&value, self.input)) {
                Some(Ok(message)) => return Poll::Ready(Some(message.into())),
                _ => self.over = true,
            }
        }
        Poll::Ready(None)
    }
}

impl Stream for JsonMessages {
    type Item = Bytes;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Bytes>> {
        self.poll_message(cx)
    }
}
