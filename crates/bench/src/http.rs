//! An HTTP/1.1 client for S3 and web servers, designed not to be the bottleneck.
//!
//! Values are sent without copying or hashing. By default, responses are read into a fixed-size
//! buffer, verified there and discarded.
//!
//! - [`endpoint`]: the URL and the credentials;
//! - [`signature`]: AWS Signature Version 4;
//! - [`response`]: reading a response;
//! - [`connection`]: sending a request;
//! - [`user`]: the requests for each operation, including multipart uploads.

pub mod connection;
pub mod endpoint;
pub mod response;
pub mod signature;
pub mod user;
