//! Converts messages to JSON and back, compares the results with the generated code, and tests invalid input.

use bytes::Bytes;
use ferrite_gateway::websocket::FrameDecoder;
use ferrite_gateway::{
    JsonEncoder, JsonTarget, PATHS, Route, ValueDecoder, find, to_json, to_message,
};
use ferrite_proto::etcdserverpb as pb;
use ferrite_proto::mvccpb::KeyValue;
use pb::request_op::Request as Op;
use proptest::prelude::*;
use prost::Message as _;

fn route(path: &str) -> Route {
    find(path).unwrap_or_else(|| panic!("no route {path}"))
}

fn read<M: prost::Message + Default>(path: &str, json: &str) -> Result<M, String> {
    match to_message(json.as_bytes(), route(path).method.input) {
        Ok(bytes) => Ok(M::decode(Bytes::from(bytes)).expect("a message")),
        Err(broken) => Err(broken.to_string()),
    }
}

fn written(path: &str, message: &impl prost::Message, form: JsonTarget) -> String {
    let json = to_json(&message.encode_to_vec(), route(path).method.output, form);
    String::from_utf8(json.expect("a message")).expect("text")
}

#[test]
fn fields_are_parsed_by_both_names_and_in_every_json_form() {
    for json in [
        r#"{"key":"YQ==","range_end":"_-8","limit":"10","sort_order":"DESCEND","sort_target":3,"keys_only":true}"#,
        r#"{"key":"YQ","rangeEnd":"/+8=","limit":1e1,"sortOrder":2,"sortTarget":"MOD","keysOnly":true,
            "revision":null,"nobody":[{"knows":"this"}],"count_only":false}"#,
        "{\"key\":\"\\u0059Q=\\n=\\n\\r\\n\",\"range_end\":\"_-8=\",\"limit\":100.0e-1,\"sort_order\":2,\"sort_target\":3.0,\"keys_only\":true}",
    ] {
        let request: pb::RangeRequest = read("kv/range", json).expect(json);
        let wanted = pb::RangeRequest {
            key: Bytes::from_static(b"a"),
            range_end: Bytes::from_static(&[255, 239]),
            limit: 10,
            sort_order: 2,
            sort_target: 3,
            keys_only: true,
            ..Default::default()
        };
        assert_eq!(request, wanted, "{json}");
    }
    let request: pb::LeaseGrantRequest = read(
        "lease/grant",
        r#"{"ID":"-9223372036854775808","TTL":9223372036854775807}"#,
    )
    .expect("a request");
    assert_eq!((request.id, request.ttl), (i64::MIN, i64::MAX));
    let request: pb::MemberRemoveRequest =
        read("cluster/member/remove", r#"{"ID":18446744073709551615}"#).expect("a request");
    assert_eq!(request.id, u64::MAX);
    let request: pb::LeaseGrantRequest =
        read("lease/grant", r#"{"ID":9007199254740991.0,"TTL":"6e1"}"#).expect("a request");
    assert_eq!((request.id, request.ttl), ((1 << 53) - 1, 60));
    let request: pb::WatchRequest = read(
        "watch",
        r#"{"createRequest":{"key":"YQ==","filters":["NODELETE",0,"NOBODY"],"prevKv":true}}"#,
    )
    .expect("a request");
    let Some(pb::watch_request::RequestUnion::CreateRequest(create)) = request.request_union else {
        panic!("{request:?}");
    };
    assert_eq!((create.filters, create.prev_kv), (vec![1, 0], true));
    // A field of a `oneof` is set even if its value is zero.
    let request: pb::TxnRequest = read(
        "kv/txn",
        r#"{"compare":[{"version":0,"lease":null}],"success":[{"request_txn":{}}]}"#,
    )
    .expect("a request");
    let target = request.compare[0].target_union.clone();
    assert_eq!(target, Some(pb::compare::TargetUnion::Version(0)));
    assert!(matches!(
        request.success[0].request,
        Some(Op::RequestTxn(_))
    ));
}

#[test]
fn an_error_names_its_cause_and_position() {
    let refused = |path, json: &[u8]| {
        let error = to_message(json, route(path).method.input).expect_err("invalid");
        error.to_string()
    };
    assert_eq!(
        refused("kv/range", b"{\n\n  \"limit\": \"1 \"}"),
        "invalid value for int64 field limit at line 3 column 15"
    );
    for (path, json, cause) in [
        ("kv/range", r#"{"key":"YQ==",}"#, "trailing comma"),
        ("kv/range", r#"{"key":"YQ"#, "EOF"),
        ("kv/range", r#"{"key":"_/8="}"#, "bytes field key"),
        ("kv/range", r#"{"key":["YQ=="]}"#, "bytes field key"),
        ("kv/range", r#"{"keys_only":"true"}"#, "bool field"),
        ("kv/range", r#"{"sort_order":{}}"#, "enum field"),
        ("kv/range", r#"{"sort_order":1.5}"#, "enum field"),
        ("kv/range", r#"{"sort_order":2147483648}"#, "enum field"),
        ("kv/range", r#"{"rangeEnd":"","range_end":""}"#, "duplicate"),
        ("lease/revoke", r#"{"ID":9223372036854775808}"#, "int64"),
        ("lease/revoke", r#"{"ID":-9223372036854775809}"#, "int64"),
        ("lease/revoke", r#"{"ID":9007199254740993.0}"#, "int64"),
        ("cluster/member/remove", r#"{"ID":-1}"#, "uint64"),
        ("cluster/member/add", r#"{"peerURLs":[1]}"#, "string"),
        ("cluster/member/add", r#"{"peerURLs":"a"}"#, "repeated"),
        ("kv/txn", r#"{"success":[null]}"#, "repeated message"),
        ("kv/txn", r#"{"success":[[]]}"#, "repeated message"),
        (
            "kv/txn",
            r#"{"compare":[{"version":0,"lease":0}]}"#,
            "oneof",
        ),
        ("auth/user/get", r#"{"name":"\ud800\u0041"}"#, "surrogate"),
    ] {
        let error = refused(path, json.as_bytes());
        assert!(error.contains(cause), "{json}: {error}");
    }
    assert!(refused("auth/user/get", b"{\"name\":\"\xff\"}").contains("unicode"));
}

#[test]
fn messages_may_be_nested_100_deep() {
    let nested = |innermost: &str| {
        let (open, close) = (r#"{"success":[{"request_txn":"#, "}]}");
        let json = [&open.repeat(49), innermost, &close.repeat(49)].concat();
        to_message(json.as_bytes(), route("kv/txn").method.input)
    };
    assert!(nested(r#"{"success":[{}]}"#).is_ok());
    let error = nested(r#"{"success":[{"request_txn":{}}]}"#).expect_err("101 messages");
    assert!(error.to_string().contains("recursion depth"), "{error}");
}

#[test]
fn responses_omit_default_values() {
    let header = Some(pb::ResponseHeader {
        cluster_id: u64::MAX,
        member_id: 1,
        revision: -1,
        raft_term: 0,
    });
    let kv = KeyValue {
        key: Bytes::from_static(b"a"),
        version: 1,
        ..Default::default()
    };
    let range = pb::RangeResponse {
        header,
        kvs: vec![kv.clone(), KeyValue::default(), kv],
        more: true,
        count: 3,
    };
    assert_eq!(
        written("kv/range", &range, JsonTarget::Body),
        "{\"header\":{\"cluster_id\":\"18446744073709551615\",\"member_id\":\"1\",\"revision\":\"-1\"},\
         \"kvs\":[{\"key\":\"YQ==\",\"version\":\"1\"},{},{\"key\":\"YQ==\",\"version\":\"1\"}],\
         \"more\":true,\"count\":\"3\"}"
    );
    let alarm = pb::AlarmResponse {
        header: None,
        alarms: vec![
            pb::AlarmMember {
                member_id: 5,
                alarm: 1,
            },
            pb::AlarmMember {
                member_id: 6,
                alarm: 77,
            },
        ],
    };
    assert_eq!(
        written("maintenance/alarm", &alarm, JsonTarget::Body),
        r#"{"alarms":[{"memberID":"5","alarm":"NOSPACE"},{"memberID":"6","alarm":77}]}"#
    );
    let hash = pb::HashKvResponse {
        hash: u32::MAX,
        ..Default::default()
    };
    assert_eq!(
        written("maintenance/hashkv", &hash, JsonTarget::Body),
        r#"{"hash":4294967295}"#
    );
    let watch = pb::WatchResponse {
        canceled: true,
        cancel_reason: "<a> & \u{1}\"b\"".to_owned(),
        ..Default::default()
    };
    assert_eq!(
        written("watch", &watch, JsonTarget::Line),
        "{\"result\":{\"canceled\":true,\"cancel_reason\":\"\\u003ca\\u003e \\u0026 \\u0001\\\"b\\\"\"}}\n"
    );
    assert_eq!(
        written(
            "maintenance/defragment",
            &pb::DefragmentResponse::default(),
            JsonTarget::Body
        ),
        "{}"
    );
    let output = route("kv/range").method.output;
    for garbage in [
        &b"\x0a\xff"[..],
        b"\x0b",
        b"\x0a\x01\xff",
        b"\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff",
    ] {
        assert!(
            to_json(garbage, output, JsonTarget::Body).is_err(),
            "{garbage:?}"
        );
    }
}

fn bytes() -> impl Strategy<Value = Bytes> {
    prop::collection::vec(any::<u8>(), 0..40).prop_map(Bytes::from)
}

fn operation() -> impl Strategy<Value = pb::RequestOp> {
    let leaf = prop_oneof![
        (bytes(), bytes(), any::<i64>(), any::<bool>()).prop_map(
            |(key, range_end, limit, keys_only)| {
                Op::RequestRange(pb::RangeRequest {
                    key,
                    range_end,
                    limit,
                    keys_only,
                    ..Default::default()
                })
            }
        ),
        (bytes(), bytes(), any::<i64>()).prop_map(|(key, value, lease)| {
            Op::RequestPut(pb::PutRequest {
                key,
                value,
                lease,
                ..Default::default()
            })
        }),
        bytes().prop_map(|key| Op::RequestDeleteRange(pb::DeleteRangeRequest {
            key,
            ..Default::default()
        })),
    ];
    let op = leaf.prop_map(|request| pb::RequestOp {
        request: Some(request),
    });
    op.prop_recursive(3, 12, 4, |inner| {
        prop::collection::vec(inner, 0..4).prop_map(|success| pb::RequestOp {
            request: Some(Op::RequestTxn(pb::TxnRequest {
                success,
                ..Default::default()
            })),
        })
    })
}

proptest! {
    /// A request that is converted to JSON and back stays the same.
    #[test]
    fn requests_round_trip_through_json(
        success in prop::collection::vec(operation(), 0..4),
        failure in prop::collection::vec(operation(), 0..4),
    ) {
        let txn = pb::TxnRequest { success, failure, ..Default::default() };
        let input = route("kv/txn").method.input;
        let encoded = txn.encode_to_vec();
        let json = to_json(&encoded, input, JsonTarget::Body).expect("a message");
        // The text is the same if the message arrives byte by byte.
        let (mut in_pieces, mut used) = (Vec::new(), 0);
        let mut encoder = JsonEncoder::begin(input, encoded.len(), JsonTarget::Body, &mut in_pieces);
        for end in 0..=encoded.len() {
            used += encoder.write(&encoded[used..end], &mut in_pieces).expect("a message");
        }
        prop_assert_eq!(&in_pieces, &json);
        serde_json::from_slice::<serde_json::Value>(&json).expect("JSON");
        let mut values = ValueDecoder::new(1 << 20);
        values.push(&json);
        let value = values.next_value().expect("a value").expect("whole");
        prop_assert_eq!(&value, &json);
        let back = to_message(&value, input).expect("a request");
        prop_assert_eq!(pb::TxnRequest::decode(Bytes::from(back)).expect("a message"), txn);
    }

    /// Random input returns an error or a value, for every message type.
    #[test]
    fn invalid_json_is_refused(
        pieces in prop::collection::vec(prop_oneof![
            any::<Vec<u8>>(),
            "[\\[\\]{}\":,0-9eE+.\\\\unltrfas -]{0,12}".prop_map(String::into_bytes),
            Just(b"{\"key\":".to_vec()),
            Just(b"{\"success\":[{\"request_txn\":".to_vec()),
            Just(b"\"\\ud83d\\ude00\"".to_vec()),
        ], 0..12),
    ) {
        let garbage = pieces.concat();
        let mut values = ValueDecoder::new(1 << 10);
        values.push(&garbage);
        let mut taken = 0;
        while let Ok(Some(value)) = values.next_value() {
            prop_assert!(!value.is_empty());
            for route in PATHS.iter().filter_map(|(path, _)| find(path)) {
                let _either = to_message(&value, route.method.input);
            }
            taken += 1;
            prop_assert!(taken <= garbage.len());
        }
        let _either = values.end();
        for route in PATHS.iter().filter_map(|(path, _)| find(path)) {
            let _either = to_message(&garbage, route.method.input);
            let _either = to_json(&garbage, route.method.output, JsonTarget::Line);
        }
        let mut frames = FrameDecoder::new(1 << 10);
        frames.push(&garbage);
        while let Ok(Some(_)) = frames.next_event() {}
    }
}
