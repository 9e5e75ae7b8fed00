//! The errors that clients get, with S3's status and code for each.

use std::{borrow::Cow, io};

use http::StatusCode;
use infinicache_engine::Error;
use infinicache_http::ReadFailure;
use infinicache_origin::{OriginError, UploadError, WriteError};

use crate::xml::Xml;

pub(crate) type Result<T, E = S3Error> = std::result::Result<T, E>;

/// An error response.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{code}: {message}")]
pub(crate) struct S3Error {
    status: u16,
    pub(crate) code: Cow<'static, str>,
    message: Cow<'static, str>,
    /// A further element of the document, which some clients read.
    pub(crate) detail: Option<(&'static str, String)>,
    pub(crate) pause: Option<Pause>,
}

/// The time for which a client should wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Pause {
    pub(crate) seconds: u64,
    /// True if a hub's rate limit ends then. The library waits for that, but not for a store that may be down.
    pub(crate) is_hub_limit: bool,
}

macro_rules! errors {
    ($($name:ident = $status:literal $code:literal $message:literal;)*) => {
        impl S3Error {
            $(pub(crate) const $name: Self = Self {
                status: $status,
                code: Cow::Borrowed($code),
                message: Cow::Borrowed($message),
                detail: None,
                pause: None,
            };)*
        }
    };
}

errors! {
    ACCESS_DENIED = 403 "AccessDenied" "Access denied";
    BAD_DIGEST = 400 "BadDigest" "The body does not match its checksum";
    BUCKET_NOT_EMPTY = 409 "BucketNotEmpty" "The bucket is not empty";
    ENTITY_TOO_LARGE = 400 "EntityTooLarge" "A request can upload at most 5 GiB";
    ENTITY_TOO_SMALL = 400 "EntityTooSmall" "Each part except the last must have at least 5 MiB";
    INCOMPLETE_BODY = 400 "IncompleteBody" "The body does not have its declared length";
    INSUFFICIENT_STORAGE = 507 "InsufficientStorage" "The object does not fit into the cache or its quota";
    INTERNAL = 500 "InternalError" "Internal error";
    INVALID_ACCESS_KEY = 403 "InvalidAccessKeyId" "The access key does not exist";
    INVALID_ARGUMENT = 400 "InvalidArgument" "Invalid argument";
    INVALID_BUCKET_NAME = 400 "InvalidBucketName" "A bucket's name must have 3 to 63 lower-case letters, digits, dots and hyphens";
    INVALID_DIGEST = 400 "InvalidDigest" "Content-MD5 must be 16 bytes in Base64";
    INVALID_PART = 400 "InvalidPart" "A part was not uploaded, has another ETag or checksum, or was evicted because the cache or its quota is full";
    INVALID_PART_ORDER = 400 "InvalidPartOrder" "The parts must be in ascending order";
    INVALID_RANGE = 416 "InvalidRange" "The requested range is not satisfiable";
    INVALID_REQUEST = 400 "InvalidRequest" "Invalid request";
    INVALID_URI = 400 "InvalidURI" "The URI must be UTF-8 without NUL characters";
    KEY_TOO_LONG = 400 "KeyTooLongError" "A key can have at most 1024 bytes";
    MALFORMED_AUTHORIZATION = 400 "AuthorizationHeaderMalformed" "The signature's parameters are malformed";
    MALFORMED_TRAILER = 400 "MalformedTrailerError" "The trailers do not match x-amz-trailer";
    MALFORMED_XML = 400 "MalformedXML" "The body is not the XML document that this operation requires";
    MESSAGE_TOO_LONG = 400 "MaxMessageLengthExceeded" "An XML document can have at most 4 MiB";
    METADATA_TOO_LARGE = 400 "MetadataTooLarge" "User metadata can have at most 2 KiB, and all stored headers 3 KiB";
    METHOD_NOT_ALLOWED = 405 "MethodNotAllowed" "The method is not allowed for this resource";
    MISSING_LENGTH = 411 "MissingContentLength" "The request requires Content-Length";
    NO_SUCH_BUCKET = 404 "NoSuchBucket" "The bucket does not exist";
    NO_SUCH_KEY = 404 "NoSuchKey" "The key does not exist";
    NO_SUCH_UPLOAD = 404 "NoSuchUpload" "The upload does not exist: it has ended or expired, or was evicted because the cache or its quota is full";
    NO_TAGS = 501 "NotImplemented" "Tags require a bucket with an S3 origin";
    NOT_IMPLEMENTED = 501 "NotImplemented" "The operation is not supported";
    PRECONDITION_FAILED = 412 "PreconditionFailed" "A condition of the request does not hold";
    REQUEST_TIMEOUT = 400 "RequestTimeout" "The client stopped sending the body, or sent it too slowly";
    SHA256_MISMATCH = 400 "XAmzContentSHA256Mismatch" "The body does not match x-amz-content-sha256";
    SIGNATURE_MISMATCH = 403 "SignatureDoesNotMatch" "The signature does not match: check the secret key, and that no proxy changes the Host header or the path";
    SLOW_DOWN = 503 "SlowDown" "Too many requests are waiting";
    TIME_TOO_SKEWED = 403 "RequestTimeTooSkewed" "The request's time differs from the server's by more than 15 minutes";
    OBJECT_CHANGED = 503 "ServiceUnavailable" "The object changed while it was read";
    UNAVAILABLE = 503 "ServiceUnavailable" "The cache is unavailable";
}

impl S3Error {
    /// Returns the error that an origin has sent.
    pub(crate) fn of_origin(status: StatusCode, code: String, message: &str) -> Self {
        Self {
            status: status.as_u16(),
            code: code.into(),
            message: format!("The origin replied: {message}").into(),
            detail: None,
            pause: None,
        }
    }

    /// Returns the error for the condition in the header `name`.
    pub(crate) fn condition(name: &str) -> Self {
        Self::PRECONDITION_FAILED.with_detail("Condition", name)
    }

    /// Replaces the message.
    pub(crate) fn because(self, message: impl Into<Cow<'static, str>>) -> Self {
        let message = message.into();
        Self { message, ..self }
    }

    pub(crate) fn with_detail(self, element: &'static str, text: impl ToString) -> Self {
        let detail = Some((element, text.to_string()));
        Self { detail, ..self }
    }

    pub(crate) fn status(&self) -> StatusCode {
        StatusCode::from_u16(self.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR)
    }

    /// Adds the elements that describe this error.
    pub(crate) fn describe(&self, xml: &mut Xml) {
        xml.text("Code", &self.code).text("Message", &self.message);
        if let Some((element, text)) = &self.detail {
            xml.text(element, text);
        }
    }

    pub(crate) fn to_xml(&self) -> Xml {
        let mut xml = Xml::without_namespace("Error");
        self.describe(&mut xml);
        xml
    }
}

impl From<Error> for S3Error {
    fn from(error: Error) -> Self {
        match error {
            Error::Io(error) => error.into(),
            Error::Miss | Error::Lost { .. } => Self::NO_SUCH_KEY.because(error.to_string()),
            Error::Refused(reason) => Self::ACCESS_DENIED.because(reason.to_string()),
            Error::OutOfMemory(reason) => Self::SLOW_DOWN.because(reason),
            Error::Protocol(_) => Self::INTERNAL.because(error.to_string()),
            Error::Connection { .. } | Error::NoWrite => Self::UNAVAILABLE,
            Error::TimedOut(_) => Self::UNAVAILABLE.because(error.to_string()),
            Error::Unreachable(reason) => Self::UNAVAILABLE.because(reason),
        }
    }
}

impl From<ReadFailure> for S3Error {
    fn from(failure: ReadFailure) -> Self {
        match failure {
            ReadFailure::Replaced(_) | ReadFailure::Removed => Self::OBJECT_CHANGED,
            ReadFailure::Failed(error) => error.into(),
        }
    }
}

/// Converts an error of a stream, which may wrap an [`S3Error`].
impl From<io::Error> for S3Error {
    fn from(error: io::Error) -> Self {
        match error.downcast::<Self>() {
            Ok(error) => error,
            Err(error) => match error.kind() {
                io::ErrorKind::StaleNetworkFileHandle => Self::OBJECT_CHANGED,
                io::ErrorKind::TimedOut => Self::REQUEST_TIMEOUT,
                io::ErrorKind::UnexpectedEof | io::ErrorKind::InvalidData => Self::INCOMPLETE_BODY,
                _ => Self::UNAVAILABLE.because(error.to_string()),
            },
        }
    }
}

impl From<S3Error> for io::Error {
    fn from(error: S3Error) -> Self {
        Self::other(error)
    }
}

impl From<std::convert::Infallible> for S3Error {
    fn from(never: std::convert::Infallible) -> Self {
        match never {}
    }
}

impl From<OriginError> for S3Error {
    fn from(error: OriginError) -> Self {
        let kind = match error {
            OriginError::NotFound => Self::NO_SUCH_KEY,
            OriginError::Throttled(_) => Self::SLOW_DOWN,
            OriginError::Changed | OriginError::Unavailable(_) => Self::UNAVAILABLE,
            _ => Self::ACCESS_DENIED,
        };
        kind.because(error.to_string())
    }
}

impl<E: Into<Self>> From<WriteError<E>> for S3Error {
    fn from(error: WriteError<E>) -> Self {
        match error {
            WriteError::Body(error) => error.into(),
            WriteError::IncompleteBody => Self::INCOMPLETE_BODY,
            WriteError::InvalidKey => {
                Self::INVALID_ARGUMENT.because("The origin cannot have an object with this key")
            }
            WriteError::ConditionFailed => Self::PRECONDITION_FAILED,
            WriteError::Unsupported => {
                Self::NOT_IMPLEMENTED.because("The origin does not support this write")
            }
            WriteError::Refused(error) | WriteError::Origin(error) => error.into(),
        }
    }
}

impl From<UploadError> for S3Error {
    fn from(error: UploadError) -> Self {
        match error {
            UploadError::Body(error) => error.into(),
            UploadError::Conflict => Self::PRECONDITION_FAILED,
            UploadError::NoUpload(_) => Self::NO_SUCH_UPLOAD,
            UploadError::Denied(_) => Self::ACCESS_DENIED.because(error.to_string()),
            UploadError::Throttled(_) => Self::SLOW_DOWN.because(error.to_string()),
            UploadError::Contended(_) | UploadError::Failed(_) => {
                Self::UNAVAILABLE.because(error.to_string())
            }
            UploadError::Rejected(_) => Self::INVALID_REQUEST.because(error.to_string()),
            UploadError::Refused(error) | UploadError::InDoubt(error) => error.into(),
        }
    }
}
