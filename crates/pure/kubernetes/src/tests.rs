//! Values that no API server writes. Real objects are tested in `testing/testkit`.

use proptest::prelude::*;
use prost::encoding::{WireType, encode_key, encode_varint};

use super::{Object, masked_as_yaml};

fn field(number: u32, content: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::new();
    encode_key(number, WireType::LengthDelimited, &mut bytes);
    encode_varint(content.len() as u64, &mut bytes);
    [&bytes, content].concat()
}

fn stored(kind: &str, object: &[u8]) -> Vec<u8> {
    let names = [field(1, b"v1"), field(2, kind.as_bytes())].concat();
    [
        b"k8s\0",
        &field(1, &names)[..],
        &field(2, object),
        b"\x1a\0\x22\0",
    ]
    .concat()
}

fn masked(value: &[u8]) -> String {
    let mut object = Object::read(value).expect("an object");
    object.mask_secret();
    object.yaml()
}

#[test]
fn what_does_not_fit_the_schema_keeps_its_number() {
    let metadata = |content: &[u8]| field(1, content);
    let volume = |source: &[u8]| field(2, &field(1, &field(2, source)));
    for (kind, object, expected) in [
        (
            "Pod",
            metadata(&field(99, b"new")),
            "metadata:\n  99: new\n",
        ),
        (
            "Pod",
            b"\xc0\x02\x01\xc0\x02\x02".to_vec(),
            "40:\n- 1\n- 2\n",
        ),
        ("Pod", field(40, &field(1, b"a")), "40:\n  1: a\n"),
        ("Pod", b"\x08\x07".to_vec(), "1: 7\n"),
        ("Pod", b"\x4d1234".to_vec(), "9: !!binary MTIzNA==\n"),
        // A name twice, a name that is not UTF-8, and a time with a third field.
        (
            "Pod",
            metadata(b"\n\x01a\n\x01b"),
            "metadata:\n  name: b\n  1: a\n",
        ),
        (
            "Pod",
            metadata(b"\n\x01\xff"),
            "metadata:\n  name: !!binary /w==\n",
        ),
        (
            "Pod",
            metadata(&field(8, b"\x08\x01\x18\x02")),
            "metadata:\n  8:\n    1: 1\n    3: 2\n",
        ),
        (
            "Pod",
            metadata(&field(9, b"\x10\x05")),
            "metadata:\n  deletionTimestamp: \"1970-01-01T00:00:00.000000005Z\"\n",
        ),
        (
            "Pod",
            volume(&field(77, b"x")),
            "spec:\n  containers: null\n  volumes:\n  - 2:\n      77: x\n",
        ),
        (
            "Future",
            [metadata(b"\n\x01a"), field(2, b"\x08\x03")].concat(),
            "metadata:\n  name: a\n2:\n  1: 3\n",
        ),
    ] {
        assert_eq!(
            masked(&stored(kind, &object)),
            format!("apiVersion: v1\nkind: {kind}\n{expected}")
        );
    }
}

#[test]
fn a_field_that_kubernetes_has_retired_keeps_its_name() {
    let status = field(3, &field(22, &field(1, b"data")));
    let yaml = masked(&stored("Pod", &status));
    assert!(
        yaml.ends_with("  volumeHealth:\n  - name: data\n"),
        "{yaml}"
    );
}

#[test]
fn damaged_bytes_are_shown() {
    let inside = masked(&stored("Pod", b"\x12\x09cut"));
    assert!(
        inside.starts_with("(damaged): !!binary EgljdXQ=\n"),
        "{inside}"
    );
    let after = masked(&[&stored("Pod", b"")[..], b"\x22\x01x\xff"].concat());
    assert!(
        after.starts_with("(envelope):\n  (damaged): !!binary /w==\n  4: x\n"),
        "{after}"
    );
}

#[test]
fn other_values_are_no_objects() {
    for value in [
        "",
        "k8s\0",
        "k8s:enc:aescbc:v1:key:x",
        "[]",
        r#"{"kind":"Pod"}"#,
        r#"{"apiVersion":"v1","kind":"Pod"} x"#,
    ] {
        assert!(Object::read(value.as_bytes()).is_none(), "{value:?}");
    }
}

#[test]
fn json_keeps_repeated_keys_and_cannot_control_a_terminal() {
    let value =
        br#"{"kind":"A","apiVersion":"x/v1","a":1,"a":"\u001b[2J\u202e","n":9007199254740993}"#;
    assert_eq!(
        masked(value),
        "a: 1\na: \"\\e[2J\\u202E\"\napiVersion: x/v1\nkind: A\n\"n\": 9007199254740993\n"
    );
}

#[test]
fn no_form_of_a_secret_shows_its_content() {
    let pair = |name: &[u8], value: &[u8]| [field(1, name), field(2, value)].concat();
    let data = field(2, &pair(b"password", b"hunter2"));
    let copy = field(
        1,
        &field(
            12,
            &pair(b"applied", br#"{"stringData":{"password":"hunter2"}}"#),
        ),
    );
    let whole = stored("Secret", &data);
    let mut values = vec![
        stored(
            "Secret",
            &[&copy[..], &data, &field(9, b"hunter2")].concat(),
        ),
        br#"{"kind":"Secret","apiVersion":"v1","data":{"password":"aHVudGVyMg=="}}"#.to_vec(),
    ];
    values.extend((20..=whole.len()).map(|length| whole[..length].to_vec()));
    for value in values {
        let text = masked(&value);
        assert!(text.contains("(masked, length "), "{text}");
        assert!(
            !["hunter", "aHVudGVy", "!!binary"]
                .iter()
                .any(|part| text.contains(part)),
            "{text}"
        );
    }
    assert!(masked(&whole).contains("  password: (masked, length 7)\n"));
    assert!(masked(&stored("ConfigMap", &data)).contains("  password: hunter2\n"));
}

/// Written by `k8s.io/apiserver` v0.38.0: a Secret in protobuf without compression.
const STORED_FRAME: &[u8] =
    b"\0k8s\0\xdd\xf2H\xe3k8s\0\n\x0c\n\x02v1\x12\x06Secret\x12\x10\n\x03\n\x01a\x12\t\n\x02pw\x12\x03abc";
/// Written by the same code: a Secret of 1,276 bytes in JSON, with DEFLATE.
const DEFLATE_FRAME: &[u8] =
    b"\x00\x6b\x38\x73\x01\xcf\x54\xa4\x7c\xfc\x09\xec\xd2\x21\x0e\xc3\x30\x10\x44\xd1\xbb\x7c\
    \x6c\x52\xba\x47\x28\xad\xd4\xaa\x70\x55\x2f\x70\x23\x3b\x96\x63\x25\xc0\xf2\xdd\x83\x72\
    \x88\x48\x0b\x86\x0c\xfc\x7a\x83\x25\x95\x88\xf0\xb2\x5f\xb3\x4e\x40\x6b\x7a\x5b\xdb\xd2\
    \x5a\x10\xf6\x07\x81\x6c\x5d\xa3\x76\x45\x06\x45\xb3\x21\x28\x33\x70\x7d\xf5\x40\xf8\x7e\
    \x9e\x7f\x9f\x37\x70\x03\x6e\xe0\x0e\x06\x98\xf3\x0c\x00\x00\xff\xff";

fn frame(algorithm: u8, body: &[u8]) -> Vec<u8> {
    let head = [0, b'k', b'8', b's', algorithm];
    let checksum = crc32c::crc32c(&[&head, body].concat());
    [&head, &checksum.to_le_bytes()[..], body].concat()
}

fn deflated(declared: usize, content: &[u8]) -> Vec<u8> {
    let mut body = Vec::new();
    encode_varint(declared as u64, &mut body);
    let mut encoder = flate2::write::DeflateEncoder::new(body, flate2::Compression::fast());
    std::io::Write::write_all(&mut encoder, content).expect("in memory");
    frame(1, &encoder.finish().expect("in memory"))
}

#[test]
fn compression_frames_are_opened() {
    assert!(masked(STORED_FRAME).contains("  pw: (masked, length 3)\n"));
    assert!(masked(DEFLATE_FRAME).contains("  pw: (masked, length 1200)\n"));
    let pod = stored("Pod", b"");
    assert_eq!(masked(&deflated(pod.len(), &pod)), masked(&pod));
}

#[test]
fn what_cannot_be_read_and_may_be_a_secret_is_masked() {
    let pod = stored("Pod", b"");
    let large = stored("Pod", &field(50, &vec![0; 1472 << 10]));
    let mut values = vec![
        frame(2, &pod),
        frame(1, &[&DEFLATE_FRAME[9..], b"x"].concat()),
        deflated(pod.len() - 1, &pod),
        deflated(pod.len() + 1, &pod),
        deflated(large.len(), &large),
        deflated(usize::MAX, &pod),
        b"k8s\0\xffhunter2".to_vec(),
        br#"{"kind":"Secret","apiVersion":"v1","data":{"pw":"hunter2""#.to_vec(),
        frame(0, b"\xd9\xd9\xf7\xa2DkindFSecretJapiVersionBv1"),
    ];
    values.extend((4..DEFLATE_FRAME.len()).map(|length| DEFLATE_FRAME[..length].to_vec()));
    values.extend((0..STORED_FRAME.len()).map(|at| {
        let mut damaged = STORED_FRAME.to_vec();
        damaged[at] ^= 1;
        damaged
    }));
    for value in values {
        assert!(Object::read(&value).is_none(), "{value:?}");
        let expected = format!("(masked, length {})\n", value.len());
        assert_eq!(masked_as_yaml(b"", &value), Some(expected), "{value:?}");
    }
    assert!(masked_as_yaml(b"/registry/secrets/a/b", b"hunter2").is_some());
    assert!(masked_as_yaml(b"/registry/secrets/a/b", b"k8s:enc:aescbc:v1:key:x").is_none());
    assert!(masked_as_yaml(b"/clusters/a/secrets/d/n", b"damaged").is_some());
    assert!(masked_as_yaml(b"/registry/leases/secrets/b", b"Secret").is_none());
}

#[test]
fn deep_nesting_does_not_exhaust_the_stack() {
    let nested = (0..5_000).fold(Vec::new(), |inner, _| field(1, &inner));
    assert!(masked(&stored("Pod", &field(50, &nested))).lines().count() < 20);
    assert!(Object::read(&b"[".repeat(100_000)).is_none());
}

/// Messages whose small field numbers often fit the schema.
fn any_message() -> impl Strategy<Value = Vec<u8>> {
    prop::collection::vec(any::<u8>(), 0..6).prop_recursive(6, 64, 5, |inner| {
        let fields = prop::collection::vec((1..14u32, inner), 0..5);
        fields.prop_map(|fields| {
            fields
                .iter()
                .flat_map(|(number, content)| field(*number, content))
                .collect()
        })
    })
}

proptest! {
    #[test]
    fn any_bytes_give_printable_text(object in any_message()) {
        let text = masked(&stored("Pod", &object));
        prop_assert!(!text.contains(|c: char| c.is_control() && c != '\n'));
    }
}
