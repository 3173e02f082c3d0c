//! Settings of the listeners: additional addresses, socket options and gRPC limits.

use std::time::Duration;

use crate::urls::Url;
use crate::values::Values;

/// Used for `--grpc-keepalive-min-time=0`; gRPC's own default.
const KEEPALIVE_MIN_TIME_DEFAULT: Duration = Duration::from_secs(300);

/// Minimum interval between pings of the server, as in gRPC.
pub(super) const KEEPALIVE_INTERVAL_MIN: Duration = Duration::from_secs(1);

/// Settings of the listeners.
#[derive(Debug, Clone, Default)]
pub struct Settings {
    /// Addresses that only serve HTTP. If there are any, the other client addresses only serve gRPC.
    pub http: Vec<Url>,
    /// Addresses that only serve metrics and health checks.
    pub metrics: Vec<Url>,
    /// Socket options.
    pub sockets: SocketOptions,
    /// Limits for gRPC connections.
    pub grpc_limits: GrpcLimits,
}

/// Socket options.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct SocketOptions {
    /// Allow other processes to bind the same address.
    pub reuse_port: bool,
    /// Bind an address even if it still has connections in TIME_WAIT. Always enabled, as in Go and Rust.
    pub reuse_address: bool,
}

/// Limits for a gRPC connection.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct GrpcLimits {
    /// Maximum number of concurrent calls.
    pub max_concurrent_streams: u32,
    /// Minimum time between two pings of a client.
    pub keepalive_min_time: Duration,
    /// Idle time after which the server pings the client, and the time limit for the response.
    pub keepalive: Option<(Duration, Duration)>,
}

impl GrpcLimits {
    /// Interprets the flags that a member and the proxy share. `duration` returns the value of a flag.
    pub fn from_flags(streams: u64, duration: impl Fn(&str) -> Duration) -> Self {
        let interval = duration("grpc-keepalive-interval");
        let timeout = duration("grpc-keepalive-timeout");
        let pings = !interval.is_zero() && !timeout.is_zero();
        GrpcLimits {
            max_concurrent_streams: match u32::try_from(streams) {
                Ok(0) | Err(_) => u32::MAX,
                Ok(max) => max,
            },
            keepalive_min_time: match duration("grpc-keepalive-min-time") {
                Duration::ZERO => KEEPALIVE_MIN_TIME_DEFAULT,
                min => min,
            },
            keepalive: pings.then(|| (interval.max(KEEPALIVE_INTERVAL_MIN), timeout)),
        }
    }
}

/// Reads the settings from the flags.
pub fn read(values: &Values) -> Settings {
    let streams = values.unsigned("max-concurrent-streams");
    Settings {
        http: values.urls("listen-client-http-urls"),
        metrics: values.urls("listen-metrics-urls"),
        sockets: SocketOptions {
            reuse_port: values.bool("socket-reuse-port"),
            reuse_address: values.bool("socket-reuse-address"),
        },
        grpc_limits: GrpcLimits::from_flags(streams, |name| values.duration(name)),
    }
}
