//! Values that no API server writes. Real objects are tested in `testing/testkit`.

use proptest::prelude::*;
use prost::encoding::{WireType, encode_key, encode_varint};

use super::Object;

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
