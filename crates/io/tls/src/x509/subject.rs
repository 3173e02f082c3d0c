//! Converts names in a certificate's subject to text.

use x509_parser::asn1_rs::{Any, Tag};
use x509_parser::oid_registry::{OID_X509_COMMON_NAME, OID_X509_ORGANIZATION_NAME};
use x509_parser::x509::X509Name;

use super::der::Malformed;

/// Returns the last common name, which is the user name for authentication, and the first organization.
pub(super) fn common_name_and_organization(
    name: &X509Name<'_>,
) -> Result<(String, String), Malformed> {
    let (mut common_name, mut organization) = (String::new(), None);
    for attribute in name.iter_attributes() {
        let value = text(attribute.attr_value())?;
        if *attribute.attr_type() == OID_X509_COMMON_NAME {
            common_name = value;
        } else if *attribute.attr_type() == OID_X509_ORGANIZATION_NAME {
            organization.get_or_insert(value);
        }
    }
    Ok((common_name, organization.unwrap_or_default()))
}

/// Decodes a string in one of the encodings that Go supports.
fn text(value: &Any<'_>) -> Result<String, Malformed> {
    let bytes = value.data;
    match value.tag() {
        Tag::Utf8String => String::from_utf8(bytes.to_vec()).map_err(|_| Malformed),
        Tag::PrintableString | Tag::Ia5String | Tag::NumericString if bytes.is_ascii() => {
            Ok(bytes.iter().copied().map(char::from).collect())
        }
        // Decode as Latin-1, like other implementations.
        Tag::TeletexString => Ok(bytes.iter().copied().map(char::from).collect()),
        Tag::BmpString if bytes.len().is_multiple_of(2) => {
            let units: Vec<u16> = bytes
                .as_chunks()
                .0
                .iter()
                .map(|&pair| u16::from_be_bytes(pair))
                .collect();
            let units = units.strip_suffix(&[0]).unwrap_or(&units);
            String::from_utf16(units).map_err(|_| Malformed)
        }
        _ => Err(Malformed),
    }
}
