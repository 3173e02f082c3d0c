//! Properties of the gRPC methods: whether a call may be retried, buffered or timed out.

/// Whether a method streams its messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Flow {
    /// One request, one response.
    Unary,
    /// One request, a stream of responses.
    ServerStream,
    /// Streams in both directions.
    Bidi,
}

/// The properties of a method.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Method {
    /// Whether it streams.
    pub flow: Flow,
    /// The effect of sending the call twice.
    pub repeat_effect: RepeatEffect,
    /// Whether the call goes to the next endpoint if a member does not implement it.
    pub skips_unimplemented: bool,
}

/// The effect of sending a call twice.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RepeatEffect {
    /// None, because the call only reads.
    Read,
    /// Harmless. etcd's Go client repeats such calls too.
    Harmless,
    /// The data may be changed twice.
    Write,
}

/// Finds a method by its path. An unknown method is treated as a unary write, which is never retried unsafely.
pub(crate) fn lookup(path: &str) -> Method {
    let is_order = path.starts_with("/ferritepb.Lifecycle/");
    let (flow, repeat_effect) = match path {
        "/etcdserverpb.Watch/Watch" | "/etcdserverpb.Lease/LeaseKeepAlive" => {
            (Flow::Bidi, RepeatEffect::Read)
        }
        "/etcdserverpb.KV/RangeStream"
        | "/etcdserverpb.Maintenance/Snapshot"
        | "/v3electionpb.Election/Observe"
        | "/grpc.health.v1.Health/Watch" => (Flow::ServerStream, RepeatEffect::Read),
        "/etcdserverpb.KV/Range"
        | "/etcdserverpb.Lease/LeaseTimeToLive"
        | "/etcdserverpb.Lease/LeaseLeases"
        | "/etcdserverpb.Cluster/MemberList"
        | "/etcdserverpb.Maintenance/Status"
        | "/etcdserverpb.Maintenance/Hash"
        | "/etcdserverpb.Maintenance/HashKV"
        | "/etcdserverpb.Auth/AuthStatus"
        | "/etcdserverpb.Auth/Authenticate"
        | "/etcdserverpb.Auth/UserGet"
        | "/etcdserverpb.Auth/UserList"
        | "/etcdserverpb.Auth/RoleGet"
        | "/etcdserverpb.Auth/RoleList"
        | "/ferritepb.Insight/Usage"
        | "/ferritepb.Insight/Load"
        | "/v3electionpb.Election/Leader"
        | "/grpc.health.v1.Health/Check" => (Flow::Unary, RepeatEffect::Read),
        "/etcdserverpb.Lease/LeaseGrant"
        | "/etcdserverpb.Lease/LeaseRevoke"
        | "/etcdserverpb.Maintenance/Alarm"
        | "/etcdserverpb.Maintenance/MoveLeader" => (Flow::Unary, RepeatEffect::Harmless),
        _ if is_order => (Flow::Unary, RepeatEffect::Harmless),
        _ => (Flow::Unary, RepeatEffect::Write),
    };
    Method {
        flow,
        repeat_effect,
        skips_unimplemented: is_order,
    }
}
