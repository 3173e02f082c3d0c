//! The server side of a TLS connection between members.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::client::{send_close_notify, with_go_message};
use crate::san::Match;
use crate::server::{Accepted, ServerStream};

/// An encrypted connection from another member. Its errors use Go's wording. When dropped, it sends `close_notify` if
/// the socket accepts it without blocking, so that the other member sees a regular end of the connection.
#[derive(Debug)]
pub struct MemberStream<IO: AsyncRead + AsyncWrite + Unpin> {
    stream: Box<ServerStream<IO>>,
    _san_match: Option<Arc<Match>>,
}

impl<IO: AsyncRead + AsyncWrite + Unpin> From<Accepted<IO>> for MemberStream<IO> {
    fn from(accepted: Accepted<IO>) -> Self {
        MemberStream {
            stream: Box::new(accepted.stream),
            _san_match: accepted.san_match,
        }
    }
}

impl<IO: AsyncRead + AsyncWrite + Unpin> Drop for MemberStream<IO> {
    fn drop(&mut self) {
        send_close_notify(&mut self.stream);
    }
}

impl<IO: AsyncRead + AsyncWrite + Unpin> AsyncRead for MemberStream<IO> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        with_go_message(Pin::new(&mut self.stream).poll_read(cx, buf))
    }
}

impl<IO: AsyncRead + AsyncWrite + Unpin> AsyncWrite for MemberStream<IO> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        with_go_message(Pin::new(&mut self.stream).poll_write(cx, buf))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        with_go_message(Pin::new(&mut self.stream).poll_flush(cx))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        with_go_message(Pin::new(&mut self.stream).poll_shutdown(cx))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        with_go_message(Pin::new(&mut self.stream).poll_write_vectored(cx, bufs))
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }
}
