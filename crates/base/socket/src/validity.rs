//! The validity period of a certificate.
//!
//! ```text
//! TBSCertificate ::= SEQUENCE { [0] version OPTIONAL, serialNumber, signature, issuer,
//!                               SEQUENCE { notBefore Time, notAfter Time }, ... }     RFC 5280, 4.1
//! ```

use std::{
    fmt,
    time::{SystemTime, UNIX_EPOCH},
};

use tokio_rustls::rustls::pki_types::CertificateDer;
use yasna::{
    Tag,
    models::TaggedDerValue,
    tags::{TAG_GENERALIZEDTIME, TAG_UTCTIME},
};

/// The period in which a certificate is valid, both ends included.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Validity {
    /// The start of the period.
    pub not_before: SystemTime,
    /// The expiry time.
    pub not_after: SystemTime,
}

impl Validity {
    /// Returns the period in which all readable certificates of `chain` are valid.
    pub(crate) fn of_chain(chain: &[CertificateDer<'_>]) -> Option<Self> {
        let periods = chain.iter().filter_map(|it| Self::of(it));
        periods.reduce(|one, other| Self {
            not_before: one.not_before.max(other.not_before),
            not_after: one.not_after.min(other.not_after),
        })
    }

    fn of(certificate: &[u8]) -> Option<Self> {
        let signed = elements(certificate)?.into_iter().next()?;
        let fields = elements(&encode(&signed))?;
        let mut fields = fields.iter().skip_while(|it| it.tag() == Tag::context(0));
        let [not_before, not_after] = &elements(&encode(fields.nth(3)?))?[..] else {
            return None;
        };
        Some(Self {
            not_before: time(not_before)?,
            not_after: time(not_after)?,
        })
    }
}

impl fmt::Display for Validity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [start, end] = [self.not_before, self.not_after].map(humantime::format_rfc3339_seconds);
        write!(f, "{start} to {end}")
    }
}

fn elements(sequence: &[u8]) -> Option<Vec<TaggedDerValue>> {
    yasna::parse_ber(sequence, |it| {
        it.collect_sequence_of(|element| element.read_tagged_der())
    })
    .ok()
}

fn encode(value: &TaggedDerValue) -> Vec<u8> {
    yasna::construct_der(|writer| writer.write_tagged_der(value))
}

/// Parses `YYMMDDHHMMSSZ` or `YYYYMMDDHHMMSSZ`. A time before 1970 becomes 1970.
fn time(value: &TaggedDerValue) -> Option<SystemTime> {
    let text = str::from_utf8(value.value()).ok()?;
    let century = match value.tag() {
        TAG_UTCTIME if text < "50" => "20",
        TAG_UTCTIME => "19",
        TAG_GENERALIZEDTIME => "",
        _ => return None,
    };
    let text = format!("{century}{text}");
    if text.len() != 15 || !text.is_ascii() {
        return None;
    }
    if &text[..4] < "1970" {
        return Some(UNIX_EPOCH);
    }
    let [month, day, hour, minute] = [4, 6, 8, 10].map(|at| &text[at..at + 2]);
    let (year, second) = (&text[..4], &text[12..]);
    humantime::parse_rfc3339(&format!("{year}-{month}-{day}T{hour}:{minute}:{second}")).ok()
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, KeyPair, date_time_ymd};

    use super::*;

    fn certificate(from: i32, until: i32) -> CertificateDer<'static> {
        let mut params = CertificateParams::default();
        params.not_before = date_time_ymd(from, 2, 3);
        params.not_after = date_time_ymd(until, 11, 12);
        let made = params.self_signed(&KeyPair::generate().unwrap()).unwrap();
        made.der().clone()
    }

    fn period(from: i32, until: i32) -> Validity {
        Validity {
            not_before: SystemTime::from(date_time_ymd(from, 2, 3)).max(UNIX_EPOCH),
            not_after: date_time_ymd(until, 11, 12).into(),
        }
    }

    #[test]
    fn both_time_formats_parse() {
        for (from, until) in [(1950, 1999), (2000, 2049), (2050, 9999)] {
            let read = Validity::of(&certificate(from, until));
            assert_eq!(read, Some(period(from, until)));
        }
    }

    #[test]
    fn chain_validity_is_the_intersection() {
        let chain = [certificate(2020, 2040), certificate(2010, 2030)];
        assert_eq!(Validity::of_chain(&chain), Some(period(2020, 2030)));
    }

    #[test]
    fn damaged_certificate_does_not_panic() {
        let whole = certificate(2020, 2060).to_vec();
        for at in 0..whole.len() {
            assert_eq!(Validity::of(&whole[..at]), None);
            for flipped in [0x01, 0x20, 0x80, 0xff] {
                let mut damaged = whole.clone();
                damaged[at] ^= flipped;
                Validity::of(&damaged);
            }
        }
    }
}
