//! Extracts the common name from a certificate's subject.
//!
//! ```text
//! Name ::= SEQUENCE OF SET OF SEQUENCE { type OBJECT IDENTIFIER, value ANY }     RFC 5280, 4.1.2.4
//! ```

use tokio_rustls::rustls::pki_types::CertificateDer;
use webpki::EndEntityCert;
use yasna::{ASN1Result, BERReader, models::TaggedDerValue};

/// The DER encoding of OID 2.5.4.3, `id-at-commonName`. OIDs are compared undecoded, because the
/// components of other attributes' OIDs can be arbitrarily large.
const COMMON_NAME: &[u8] = &[0x06, 3, 0x55, 4, 3];

/// Returns the common name of the certificate's subject, if it has exactly one.
pub(crate) fn common_name(certificate: &CertificateDer<'_>) -> Option<String> {
    let certificate = EndEntityCert::try_from(certificate).ok()?;
    // webpki returns only the contents of the sequence, so wrap them again.
    let name = yasna::construct_der(|name| {
        name.write_sequence(|parts| parts.next().write_der(certificate.subject()));
    });
    let parts = yasna::parse_ber(&name, |name| {
        name.collect_sequence_of(|part| part.collect_set_of(attribute))
    });
    let attributes = parts.ok()?.into_iter().flatten();
    let mut names = attributes.filter(|(kind, _)| kind == COMMON_NAME);
    match (names.next(), names.next()) {
        (Some((_, name)), None) => name.as_str().map(str::to_owned),
        _ => None,
    }
}

fn attribute(attribute: BERReader<'_, '_>) -> ASN1Result<(Vec<u8>, TaggedDerValue)> {
    attribute.read_sequence(|it| Ok((it.next().read_der()?, it.next().read_tagged_der()?)))
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, DistinguishedName, DnType, DnValue, KeyPair};

    use super::*;

    fn name_of(subject: &[(DnType, DnValue)]) -> Option<String> {
        let mut params = CertificateParams::default();
        params.distinguished_name = DistinguishedName::new();
        for (kind, value) in subject {
            params.distinguished_name.push(kind.clone(), value.clone());
        }
        let certificate = params.self_signed(&KeyPair::generate().unwrap()).unwrap();
        common_name(certificate.der())
    }

    #[test]
    fn common_name_is_found_as_utf8_or_printable() {
        let printable = DnValue::PrintableString("ada".try_into().unwrap());
        for name in ["ada".into(), printable] {
            let subject = [
                (DnType::OrganizationName, "admin".into()),
                (DnType::CommonName, name),
                (
                    DnType::CustomDnType(vec![1, 3, 6, 1, 4, 1, 16400, 1]),
                    "x".into(),
                ),
            ];
            assert_eq!(name_of(&subject).as_deref(), Some("ada"));
        }
    }

    #[test]
    fn missing_or_duplicate_common_name_is_ignored() {
        let first = (DnType::CommonName, "ada".into());
        let second = (DnType::CustomDnType(vec![2, 5, 4, 3]), "admin".into());
        assert_eq!(name_of(&[first, second]), None);
        assert_eq!(name_of(&[(DnType::OrganizationName, "ada".into())]), None);
        assert_eq!(name_of(&[]), None);
    }

    #[test]
    fn bmp_string_is_not_accepted() {
        let wide = DnValue::BmpString("\u{6164}".try_into().unwrap());
        assert_eq!(name_of(&[(DnType::CommonName, wide)]), None);
    }
}
