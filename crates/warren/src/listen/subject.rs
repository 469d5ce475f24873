//! Formats the names in X.509 certificates as RabbitMQ does, and maps client certificates to user
//! names for `EXTERNAL` logins and to MQTT client ids.
//!
//! Distinguished names follow RFC 4514, with the most specific part first:
//! `CN=name,O=organisation`.

use crate::config::{CertificateName, LoginFrom};
use data_encoding::HEXUPPER;
use std::net::IpAddr;
use std::time::{Duration, SystemTime};
use x509_parser::asn1_rs::{Any, Tag};
use x509_parser::prelude::{FromDer as _, GeneralName, X509Certificate, X509Name};
use x509_parser::time::ASN1Time;
use x509_parser::x509::AttributeTypeAndValue;

/// The fields of a certificate that are shown to operators.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CertificateInfo {
    /// The subject's distinguished name.
    pub subject: String,
    /// The issuer's distinguished name.
    pub issuer: String,
    /// The validity period, formatted as `start - end`.
    pub validity: String,
    /// The end of the validity period.
    pub not_after: SystemTime,
}

/// Parses a DER certificate. Returns `None` if it is malformed.
pub fn read(certificate: &[u8]) -> Option<CertificateInfo> {
    let (_, certificate) = X509Certificate::from_der(certificate).ok()?;
    let validity = certificate.validity();
    let seconds = u64::try_from(validity.not_after.timestamp()).unwrap_or(0);
    let (from, to) = (
        format_time(validity.not_before),
        format_time(validity.not_after),
    );
    Some(CertificateInfo {
        subject: format_name(certificate.subject()),
        issuer: format_name(certificate.issuer()),
        validity: format!("{from} - {to}"),
        not_after: SystemTime::UNIX_EPOCH + Duration::from_secs(seconds),
    })
}

/// Returns the user name that a certificate logs in as, which is the one that RabbitMQ derives.
pub fn user_name(certificate: &[u8], login_from: LoginFrom) -> Option<String> {
    let (_, certificate) = X509Certificate::from_der(certificate).ok()?;
    let subject = certificate.subject();
    match login_from {
        LoginFrom::DistinguishedName => Some(format_name(subject)),
        LoginFrom::CommonName => {
            let all = Vec::from_iter(subject.iter_common_name().filter_map(decode_string));
            (!all.is_empty()).then(|| all.join(","))
        }
    }
}

/// Returns one name of a certificate. The index counts the alternative names of that type.
pub fn name(certificate: &[u8], (kind, index): (CertificateName, u8)) -> Option<String> {
    if kind == CertificateName::DistinguishedName {
        return user_name(certificate, LoginFrom::DistinguishedName);
    } else if kind == CertificateName::CommonName {
        return user_name(certificate, LoginFrom::CommonName);
    }
    let (_, certificate) = X509Certificate::from_der(certificate).ok()?;
    let alternatives = certificate.subject_alternative_name().ok()??;
    let names = alternatives.value.general_names.iter();
    let mut of_kind = names.filter_map(|name| match (kind, name) {
        (CertificateName::Dns, GeneralName::DNSName(text))
        | (CertificateName::Email, GeneralName::RFC822Name(text))
        | (CertificateName::Uri, GeneralName::URI(text)) => Some(Some((*text).to_owned())),
        (CertificateName::Ip, GeneralName::IPAddress(bytes)) => Some(format_address(bytes)),
        (CertificateName::OtherName, GeneralName::OtherName(_, value)) => Some(other_name(value)),
        _ => None,
    });
    of_kind.nth(index.into())?
}

fn format_address(bytes: &[u8]) -> Option<String> {
    let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
    let address = v4.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from));
    Some(address.ok()?.to_string())
}

/// Decodes the string inside the explicit tag of an `otherName`.
fn other_name(value: &[u8]) -> Option<String> {
    let (_, tagged) = Any::from_der(value).ok()?;
    let (_, text) = Any::from_der(tagged.data).ok()?;
    str::from_utf8(text.data).ok().map(str::to_owned)
}

/// RabbitMQ's names for attribute types, by OID. Other types are written as their OID.
const ATTRIBUTE_NAMES: [(&str, &str); 16] = [
    ("2.5.4.3", "CN"),
    ("2.5.4.4", "SN"),
    ("2.5.4.5", "SERIALNUMBER"),
    ("2.5.4.6", "C"),
    ("2.5.4.7", "L"),
    ("2.5.4.8", "ST"),
    ("2.5.4.10", "O"),
    ("2.5.4.11", "OU"),
    ("2.5.4.12", "TITLE"),
    ("2.5.4.42", "GIVENNAME"),
    ("2.5.4.43", "INITIALS"),
    ("2.5.4.44", "GENERATIONQUALIFIER"),
    ("2.5.4.65", "PSEUDONYM"),
    ("0.9.2342.19200300.100.1.1", "UID"),
    ("0.9.2342.19200300.100.1.25", "DC"),
    ("1.2.840.113549.1.9.1", "EMAILADDRESS"),
];

fn format_name(name: &X509Name<'_>) -> String {
    let part = |value: &AttributeTypeAndValue<'_>| {
        let oid = value.attr_type().to_id_string();
        let known = ATTRIBUTE_NAMES.iter().find(|(of, _)| *of == oid);
        let kind = known.map_or(oid.as_str(), |(_, kind)| kind);
        let text = match decode_string(value) {
            Some(text) => escape(&text),
            None => format!("#{}", HEXUPPER.encode(value.as_slice())),
        };
        format!("{kind}={text}")
    };
    let parts = name.iter().map(|rdn| {
        let all: Vec<String> = rdn.iter().map(part).collect();
        all.join("+")
    });
    let mut parts: Vec<String> = parts.collect();
    parts.reverse();
    parts.join(",")
}

/// Decodes a value of any ASN.1 string type. Returns `None` for other types.
fn decode_string(value: &AttributeTypeAndValue<'_>) -> Option<String> {
    let value = value.attr_value();
    let data = value.data;
    match value.tag() {
        // In practice these strings contain Latin-1, not the T.61 character set.
        Tag::T61String => Some(data.iter().copied().map(char::from).collect()),
        Tag::BmpString => {
            let (units, rest) = data.as_chunks::<2>();
            let units: Vec<u16> = units.iter().copied().map(u16::from_be_bytes).collect();
            String::from_utf16(&units).ok().filter(|_| rest.is_empty())
        }
        Tag::UniversalString => {
            let (units, rest) = data.as_chunks::<4>();
            let units = units.iter().copied().map(u32::from_be_bytes);
            let text: Option<String> = units.map(char::from_u32).collect();
            text.filter(|_| rest.is_empty())
        }
        Tag::NumericString | Tag::PrintableString | Tag::Utf8String | Tag::Ia5String => {
            std::str::from_utf8(data).ok().map(str::to_owned)
        }
        _ => None,
    }
}

/// Escapes the special characters of RFC 4514 with a backslash. As in RabbitMQ, `~` and all
/// characters outside printable ASCII are written as hexadecimal bytes.
fn escape(text: &str) -> String {
    let last = text.chars().count().saturating_sub(1);
    let mut out = String::with_capacity(text.len());
    for (i, c) in text.chars().enumerate() {
        let at_end = (i == 0 && matches!(c, ' ' | '#')) || (i == last && c == ' ');
        if at_end || matches!(c, ',' | '+' | '"' | '\\' | '<' | '>' | ';') {
            out.push('\\');
            out.push(c);
        } else if !(' '..'~').contains(&c) {
            let mut bytes = [0; 4];
            let bytes = c.encode_utf8(&mut bytes).bytes();
            out.extend(bytes.map(|byte| format!("\\{byte:02X}")));
        } else {
            out.push(c);
        }
    }
    out
}

/// Formats seconds since the Unix epoch like the times of a validity period.
pub fn format_unix_time(seconds: u64) -> String {
    ASN1Time::from_timestamp(seconds.cast_signed())
        .map_or_else(|_| seconds.to_string(), format_time)
}

/// Formats a time like `2030-01-31T12:00:00Z`.
fn format_time(time: ASN1Time) -> String {
    let time = time.to_datetime();
    let (date, (hour, minute, second)) = (time.date(), time.to_hms());
    format!("{date}T{hour:02}:{minute:02}:{second:02}Z")
}

#[cfg(test)]
mod tests {
    use super::*;
    use rcgen::string::{BmpString, TeletexString};
    use rcgen::{CertificateParams, DnType, DnValue, KeyPair, PKCS_ED25519, SanType};

    /// Creates a self-signed certificate with this subject.
    fn certificate(subject: &[(DnType, DnValue)]) -> Vec<u8> {
        let mut parameters = CertificateParams::default();
        parameters.distinguished_name = rcgen::DistinguishedName::new();
        for (kind, text) in subject {
            parameters
                .distinguished_name
                .push(kind.clone(), text.clone());
        }
        let key = KeyPair::generate_for(&PKCS_ED25519).unwrap();
        parameters.self_signed(&key).unwrap().der().to_vec()
    }

    fn kind(numbers: &[u64]) -> DnType {
        DnType::CustomDnType(numbers.to_vec())
    }

    #[test]
    fn distinguished_name_starts_with_most_specific_part() {
        let certificate = certificate(&[
            (DnType::CountryName, "DE".into()),
            (DnType::OrganizationName, "Rabbits, Hares + Co".into()),
            (DnType::CommonName, "alice".into()),
        ]);
        let names = read(&certificate).unwrap();
        assert_eq!(names.subject, r"CN=alice,O=Rabbits\, Hares \+ Co,C=DE");
        assert_eq!(names.issuer, names.subject);
        assert_eq!(
            names.validity,
            "1975-01-01T00:00:00Z - 4096-01-01T00:00:00Z"
        );
        assert!(names.not_after > SystemTime::now(), "{names:?}");
        assert_eq!(
            user_name(&certificate, LoginFrom::DistinguishedName),
            Some(names.subject)
        );
        assert_eq!(read(b"no certificate"), None);
        assert_eq!(
            user_name(b"no certificate", LoginFrom::DistinguishedName),
            None
        );
    }

    /// The expected name is the output of RabbitMQ's own code for such a certificate.
    #[test]
    fn attribute_names_and_escaping_match_rabbitmq() {
        let teletex = TeletexString::try_from("J~rg").unwrap();
        let certificate = certificate(&[
            (kind(&[2, 5, 4, 7]), "München".into()),
            (kind(&[2, 5, 4, 9]), "Hauptstr. 1".into()),
            (kind(&[2, 5, 4, 11]), "#1".into()),
            (
                kind(&[2, 5, 4, 4]),
                DnValue::BmpString(BmpString::try_from("Müller").unwrap()),
            ),
            (kind(&[2, 5, 4, 42]), DnValue::TeletexString(teletex)),
            (kind(&[2, 5, 4, 5]), "0815".into()),
            (kind(&[0, 9, 2342, 19_200_300, 100, 1, 1]), "jm".into()),
            (kind(&[1, 2, 840, 113_549, 1, 9, 1]), "j@example.com".into()),
            (DnType::CommonName, "Jörg Müller ".into()),
        ]);
        assert_eq!(
            user_name(&certificate, LoginFrom::DistinguishedName).unwrap(),
            r"CN=J\C3\B6rg M\C3\BCller\ ,EMAILADDRESS=j@example.com,UID=jm,SERIALNUMBER=0815,GIVENNAME=J\7Erg,SN=M\C3\BCller,OU=\#1,2.5.4.9=Hauptstr. 1,L=M\C3\BCnchen"
        );
        assert_eq!(
            user_name(&certificate, LoginFrom::CommonName).unwrap(),
            "Jörg Müller "
        );
    }

    #[test]
    fn alternative_name_is_selected_by_type_and_index() {
        let mut parameters = CertificateParams::default();
        parameters.subject_alt_names = vec![
            SanType::DnsName("first".try_into().unwrap()),
            SanType::URI("urn:meter".try_into().unwrap()),
            SanType::DnsName("second".try_into().unwrap()),
            SanType::IpAddress([10, 0, 0, 7].into()),
            SanType::OtherName((vec![1, 2, 3], "serial".into())),
        ];
        let key = KeyPair::generate_for(&PKCS_ED25519).unwrap();
        let certificate = parameters.self_signed(&key).unwrap();
        for (kind, index, expected) in [
            (CertificateName::Dns, 1, Some("second")),
            (CertificateName::Dns, 2, None),
            (CertificateName::Uri, 0, Some("urn:meter")),
            (CertificateName::Ip, 0, Some("10.0.0.7")),
            (CertificateName::OtherName, 0, Some("serial")),
            (CertificateName::Email, 0, None),
        ] {
            assert_eq!(name(certificate.der(), (kind, index)).as_deref(), expected);
        }
    }

    #[test]
    fn special_characters_are_escaped() {
        for (text, expected) in [
            (" #a ", r"\ #a\ "),
            ("#", r"\#"),
            (" ", r"\ "),
            (r#"a"b\c<d>;e=f"#, r#"a\"b\\c\<d\>\;e=f"#),
            ("a\nb\u{7f}", r"a\0Ab\7F"),
        ] {
            assert_eq!(escape(text), expected);
        }
    }
}
