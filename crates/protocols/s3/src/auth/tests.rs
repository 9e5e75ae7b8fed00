//! The examples of Amazon's documentation of signatures, which use its example key.

use super::*;

/// 2013-05-24 00:00:00, the time of the examples of version 4.
const NOW: u64 = 1_369_353_600;

const PRESIGNED: &str = "/test.txt?X-Amz-Algorithm=AWS4-HMAC-SHA256&X-Amz-Credential=\
    AKIAIOSFODNN7EXAMPLE%2F20130524%2Fus-east-1%2Fs3%2Faws4_request&X-Amz-Date=20130524T000000Z&\
    X-Amz-Expires=86400&X-Amz-SignedHeaders=host&\
    X-Amz-Signature=aeeed9bbccd4d02ee5c0109b86d86835f995330da4c265957d157751f604d404";

const SIGNED: [(&str, &str); 4] = [
    ("range", "bytes=0-9"),
    ("x-amz-content-sha256", v4::EMPTY_SHA256),
    ("x-amz-date", "20130524T000000Z"),
    (
        "authorization",
        "AWS4-HMAC-SHA256 Credential=AKIAIOSFODNN7EXAMPLE/20130524/us-east-1/s3/aws4_request,\
         SignedHeaders=host;range;x-amz-content-sha256;x-amz-date,\
         Signature=f0e8bdb87c964420e857bd35b5d6ed310bd44f0170aba48dd91039c6036bdb41",
    ),
];

/// Returns the error code of a request, or whether it has a key.
fn check(method: &str, uri: &str, headers: &[(&str, &str)], now: u64) -> String {
    let request = http::Request::builder().method(method).uri(uri);
    let request = request.header("host", "examplebucket.s3.amazonaws.com");
    let request = headers
        .iter()
        .fold(request, |it, (name, value)| it.header(*name, *value));
    let (mut request, ()) = request.body(()).unwrap().into_parts();
    let target = Target::of(&request, &["s3.amazonaws.com".into()]).unwrap();
    let keys =
        KeyFile::of_text("AKIAIOSFODNN7EXAMPLE wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY *:read");
    match verify(&keys, &mut request, &target, now) {
        Ok(identity) => matches!(identity, Identity::Key(..)).to_string(),
        Err(error) => error.code.into(),
    }
}

#[test]
fn signed_header_covers_the_request_and_its_time() {
    assert_eq!(check("GET", "/test.txt", &SIGNED, NOW + 900), "true");
    assert_eq!(check("GET", "/test.txt", &SIGNED[..3], NOW), "false");
    assert_eq!(
        check("GET", "/test.txt", &SIGNED, NOW + 901),
        "RequestTimeTooSkewed"
    );
    for (method, uri, headers) in [
        ("PUT", "/test.txt", &SIGNED[..]),
        ("GET", "/other.txt", &SIGNED),
        ("GET", "/test.txt?partNumber=1", &SIGNED),
        ("GET", "/test.txt", &SIGNED[1..]),
    ] {
        assert_eq!(check(method, uri, headers, NOW), "SignatureDoesNotMatch");
    }
}

#[test]
fn presigned_url_expires_and_takes_no_further_headers() {
    assert_eq!(check("GET", PRESIGNED, &[], NOW + 86_399), "true");
    assert_eq!(check("GET", PRESIGNED, &[], NOW + 86_400), "AccessDenied");
    assert_eq!(check("GET", PRESIGNED, &[], NOW - 901), "AccessDenied");
    let copy = [("x-amz-copy-source", "secret/key")];
    assert_eq!(check("GET", PRESIGNED, &copy, NOW), "AccessDenied");
    let longer = PRESIGNED.replace("86400", "86401");
    assert_eq!(check("GET", &longer, &[], NOW), "SignatureDoesNotMatch");
    let unknown = PRESIGNED.replace("AKIA", "BKIA");
    assert_eq!(check("GET", &unknown, &[], NOW), "InvalidAccessKeyId");
    assert_eq!(check("GET", PRESIGNED, &SIGNED, NOW), "InvalidArgument");
}
