//! Logs "request stats" for unary calls: slow ones at warn level, or every call at debug level. The lines contain
//! keys and sizes, but never values.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use ferrite_cli::go_text;
use ferrite_os::local_offset_seconds;
use ferrite_proto::etcdserverpb::{
    DeleteRangeRequest, DeleteRangeResponse, PutRequest, PutResponse, RangeRequest, RangeResponse,
    TxnRequest, TxnResponse,
};
use ferrite_proto::loggable;
use prost::Message;

use crate::log;
use ferrite_settings::log::Severity;

/// The client's address, passed as an extension of every request that came over a connection.
#[derive(Debug, Clone)]
pub struct RemoteAddr(pub Arc<str>);

/// The logged statistics of a call: numbers of keys, sizes in bytes, and a description of the request.
#[derive(Debug, PartialEq, Eq)]
pub struct RequestStats {
    request_count: i64,
    request_size: i64,
    response_count: i64,
    response_size: i64,
    content: String,
}

impl RequestStats {
    /// The statistics of calls that do not concern keys.
    pub const UNCOUNTED: RequestStats = RequestStats {
        request_count: -1,
        request_size: -1,
        response_count: -1,
        response_size: -1,
        content: String::new(),
    };

    /// `answer` is the response with the number of its keys.
    fn of(
        request_count: i64,
        request: &impl Message,
        content: String,
        answer: Option<(&impl Message, i64)>,
    ) -> Self {
        RequestStats {
            request_count,
            request_size: length(request),
            response_count: answer.map_or(0, |(_, count)| count),
            response_size: answer.map_or(0, |(answer, _)| length(answer)),
            content,
        }
    }

    /// Adds the bytes of a response that are not in its message.
    pub fn with_deferred(mut self, bytes: usize) -> Self {
        self.response_size += i64::try_from(bytes).unwrap_or(0);
        self
    }
}

fn length(message: &impl Message) -> i64 {
    i64::try_from(message.encoded_len()).unwrap_or(i64::MAX)
}

/// A request whose statistics are logged when the call ends.
pub trait LoggedRequest: Clone {
    /// The type of the response.
    type Answer;
    /// The gRPC path of the method.
    const METHOD: &str;
    /// Returns the statistics. `answer` is `None` if the call failed.
    fn stats(&self, answer: Option<&Self::Answer>) -> RequestStats;
}

impl LoggedRequest for RangeRequest {
    type Answer = RangeResponse;
    const METHOD: &str = "/etcdserverpb.KV/Range";

    fn stats(&self, answer: Option<&RangeResponse>) -> RequestStats {
        let answer = answer.map(|answer| (answer, answer.count));
        RequestStats::of(0, self, loggable::range(self), answer)
    }
}

impl LoggedRequest for PutRequest {
    type Answer = PutResponse;
    const METHOD: &str = "/etcdserverpb.KV/Put";

    fn stats(&self, answer: Option<&PutResponse>) -> RequestStats {
        RequestStats::of(1, self, loggable::put(self), answer.map(|it| (it, 0)))
    }
}

impl LoggedRequest for DeleteRangeRequest {
    type Answer = DeleteRangeResponse;
    const METHOD: &str = "/etcdserverpb.KV/DeleteRange";

    fn stats(&self, answer: Option<&DeleteRangeResponse>) -> RequestStats {
        let answer = answer.map(|answer| (answer, answer.deleted));
        RequestStats::of(0, self, loggable::delete_range(self), answer)
    }
}

impl LoggedRequest for TxnRequest {
    type Answer = TxnResponse;
    const METHOD: &str = "/etcdserverpb.KV/Txn";

    /// Counts only the executed branch. The statistics of a failed transaction are empty.
    fn stats(&self, answer: Option<&TxnResponse>) -> RequestStats {
        let taken = match answer {
            Some(answer) if answer.succeeded => &self.success[..],
            Some(_) => &self.failure[..],
            None => &[],
        };
        RequestStats {
            request_count: i64::try_from(taken.len()).unwrap_or(i64::MAX),
            request_size: taken.iter().map(length).sum(),
            response_count: 0,
            response_size: answer.map_or(0, length),
            content: answer.map_or_else(String::new, |_| loggable::txn(self)),
        }
    }
}

/// Logs a call if it was slow, or if every call is logged.
pub(super) fn log_request_stats(
    method: &str,
    remote: &str,
    took: Duration,
    limit: Duration,
    stats: impl FnOnce() -> RequestStats,
) {
    let every = tracing::event_enabled!(tracing::Level::DEBUG);
    if !every && took <= limit {
        return;
    }
    // As in etcd, slow calls are not distinguished at debug level.
    let severity = if every {
        Severity::Debug
    } else {
        Severity::Warn
    };
    log::with_fields(severity, "request stats", || {
        let (stats, now) = (stats(), SystemTime::now());
        let started = now.checked_sub(took).unwrap_or(now);
        [
            (
                "start time",
                log::timestamp(started, local_offset_seconds(started)).into(),
            ),
            ("time spent", go_text::duration(took).into()),
            ("remote", remote.into()),
            ("response type", method.into()),
            ("request count", stats.request_count.into()),
            ("request size", stats.request_size.into()),
            ("response count", stats.response_count.into()),
            ("response size", stats.response_size.into()),
            ("request content", stats.content.into()),
        ]
    });
}

#[cfg(test)]
mod tests {
    use super::*;
    use ferrite_proto::etcdserverpb::RequestOp;
    use ferrite_proto::etcdserverpb::request_op::Request as Op;

    #[test]
    fn a_slow_transaction_logs_its_executed_branch() {
        let op = |key: &'static str| RequestOp {
            request: Some(Op::RequestDeleteRange(DeleteRangeRequest {
                key: key.into(),
                ..Default::default()
            })),
        };
        let txn = TxnRequest {
            success: vec![op("a"), op("bc")],
            failure: vec![op("d")],
            ..Default::default()
        };
        let told = |succeeded| {
            let answer = TxnResponse {
                succeeded,
                ..Default::default()
            };
            let stats = txn.stats(Some(&answer));
            (stats.request_count, stats.request_size)
        };
        assert_eq!(told(true), (2, 5 + 6));
        assert_eq!(told(false), (1, 5));
        let refused = txn.stats(None);
        assert_eq!(refused.request_count + refused.request_size, 0);
        assert_eq!(refused.content, "");
    }
}
