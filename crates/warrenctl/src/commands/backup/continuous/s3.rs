//! A repository in S3-compatible storage.
//!
//! Invariants:
//! - The settings come only from the `AWS_*` variables named here. Only the endpoint is contacted:
//!   no metadata service, no proxy and no target of a redirect.
//! - No error contains a signed URL or the text of a response, which may quote the signature.

use std::io::Read as _;
use std::path::Path;
use std::time::Duration;

use rusty_s3::actions::ListObjectsV2;
use rusty_s3::{Bucket, Credentials, S3Action as _, UrlStyle};
use ureq::http::Method;
use warren_backup::repository::{FILE_BYTES_MAX, FilePath, RepositoryError, Store};

use crate::client::public_tls_config;
use crate::failure::Failure;

/// Servers allow their clocks to differ by as much.
const SIGNATURE_LIFETIME: Duration = Duration::from_secs(15 * 60);
/// The limit for connecting, and for each wait for the server.
const TIMEOUT: Duration = Duration::from_secs(15);
/// S3 fails some requests routinely, and one of them must not abort a long backup or extraction.
const RETRY_DELAYS: [Duration; 2] = [Duration::from_millis(200), Duration::from_secs(1)];

pub(super) struct S3Store {
    agent: ureq::Agent,
    bucket: Bucket,
    credentials: Credentials,
    /// Empty, or ends with a slash.
    prefix: String,
}

impl S3Store {
    /// `location` is `BUCKET/PREFIX`, and `environment` looks up a variable.
    pub(super) fn new(
        location: &str,
        environment: impl Fn(&str) -> Option<String>,
    ) -> Result<Self, Failure> {
        // A Kubernetes Secret that was made from a file often ends with a newline.
        let variable = |name: &str| {
            let value = environment(name).map(|value| value.trim().to_owned());
            value.filter(|value| !value.is_empty())
        };
        let required = |name: &str| {
            variable(name).ok_or_else(|| {
                Failure::Config(format!(
                    "{name} is not set; warrenctl reads the credentials for S3 only from the environment"
                ))
            })
        };
        let (name, prefix) = split_location(location)?;
        let region = variable("AWS_REGION").unwrap_or_else(|| "us-east-1".to_owned());
        let bucket = bucket(name, region, variable("AWS_ENDPOINT_URL"))?;
        let key = required("AWS_ACCESS_KEY_ID")?;
        let secret = required("AWS_SECRET_ACCESS_KEY")?;
        let ca = variable("AWS_CA_BUNDLE");
        let config = ureq::Agent::config_builder()
            .http_status_as_error(false)
            .tls_config(public_tls_config(ca.as_deref().map(Path::new))?)
            .proxy(None)
            .max_redirects(0)
            .max_idle_connections_per_host(8)
            .timeout_resolve(Some(TIMEOUT))
            .timeout_connect(Some(TIMEOUT))
            .timeout_per_read(Some(TIMEOUT))
            .timeout_per_write(Some(TIMEOUT));
        Ok(Self {
            agent: config.build().into(),
            bucket,
            credentials: match variable("AWS_SESSION_TOKEN") {
                Some(token) => Credentials::new_with_token(key, secret, token),
                None => Credentials::new(key, secret),
            },
            prefix,
        })
    }

    fn key(&self, path: &FilePath) -> String {
        format!("{}{path}", self.prefix)
    }

    /// Returns the body of the response, or `None` if the object does not exist.
    fn send(&self, request: &SignedRequest<'_>) -> Result<Option<Vec<u8>>, RepositoryError> {
        let mut delays = RETRY_DELAYS.into_iter();
        loop {
            match (self.attempt(request), delays.next()) {
                (Err(RepositoryError::Unavailable(_)), Some(delay)) => std::thread::sleep(delay),
                (result, _) => return result,
            }
        }
    }

    fn attempt(&self, request: &SignedRequest<'_>) -> Result<Option<Vec<u8>>, RepositoryError> {
        let describe = |cause: &str| self.describe(request.action, cause);
        let (status, body) = self.exchange(request).map_err(|error| {
            RepositoryError::Unavailable(match error.to_string() {
                cause if cause.contains("X-Amz-") => describe("the request is invalid"),
                cause if cause.contains("certificate") => {
                    describe(&format!("{cause}; check AWS_CA_BUNDLE"))
                }
                cause => describe(&cause),
            })
        })?;
        if (200..300).contains(&status) {
            return Ok(Some(body));
        }
        let code = error_code(&body).unwrap_or_default();
        let returned = format!("the server returned {status} {code}");
        let explain = |remedy: &str| describe(&format!("{}{remedy}", returned.trim_end()));
        Err(match (status, code) {
            (404, "NoSuchKey") => return Ok(None),
            (_, "RequestTimeTooSkewed") => {
                RepositoryError::Refused(explain("; correct this machine's clock"))
            }
            (401 | 403, _) | (_, "ExpiredToken" | "InvalidToken" | "InvalidAccessKeyId") => {
                RepositoryError::Refused(explain(
                    "; check AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, AWS_SESSION_TOKEN and their permissions",
                ))
            }
            (408 | 429 | 500.., _) | (_, "RequestTimeout") => {
                RepositoryError::Unavailable(explain(""))
            }
            (300..=399, _) => RepositoryError::Misconfigured(explain(
                "; warrenctl follows no redirect, so check AWS_REGION and AWS_ENDPOINT_URL",
            )),
            _ => RepositoryError::Misconfigured(explain(
                "; check the bucket, AWS_REGION and AWS_ENDPOINT_URL",
            )),
        })
    }

    fn exchange(&self, request: &SignedRequest<'_>) -> Result<(u16, Vec<u8>), ureq::Error> {
        let builder = ureq::http::Request::builder()
            .method(&request.method)
            .uri(&request.url);
        let response = match request.body {
            Some(body) => self.agent.run(builder.body(body)?),
            None => self.agent.run(builder.body(())?),
        }?;
        let (status, mut body) = (response.status().as_u16(), Vec::new());
        // A longer file fails its checksum.
        let mut reader = response.into_body().into_reader().take(FILE_BYTES_MAX);
        reader.read_to_end(&mut body)?;
        Ok((status, body))
    }

    fn describe(&self, action: &str, cause: &str) -> String {
        let (name, server) = (self.bucket.name(), self.bucket.base_url().authority());
        format!(
            "failed to {action} s3://{name}/{} at {server}: {cause}",
            self.prefix
        )
    }
}

struct SignedRequest<'a> {
    /// The verb in errors.
    action: &'a str,
    method: Method,
    url: String,
    body: Option<&'a [u8]>,
}

impl<'a> SignedRequest<'a> {
    fn new(action: &'a str, method: Method, url: impl Into<String>) -> Self {
        Self {
            action,
            method,
            url: url.into(),
            body: None,
        }
    }
}

impl Store for S3Store {
    fn put(&self, path: &FilePath, bytes: &[u8]) -> Result<(), RepositoryError> {
        let key = self.key(path);
        let put = self.bucket.put_object(Some(&self.credentials), &key);
        let request = SignedRequest {
            body: Some(bytes),
            ..SignedRequest::new("write to", Method::PUT, put.sign(SIGNATURE_LIFETIME))
        };
        let unstored = || RepositoryError::Unavailable(self.describe("write to", "NoSuchKey"));
        self.send(&request)?.map(drop).ok_or_else(unstored)
    }

    fn get(&self, path: &FilePath) -> Result<Vec<u8>, RepositoryError> {
        let (key, action) = (self.key(path), format!("read {path} in"));
        let get = self.bucket.get_object(Some(&self.credentials), &key);
        let request = SignedRequest::new(&action, Method::GET, get.sign(SIGNATURE_LIFETIME));
        self.send(&request)?
            .ok_or_else(|| RepositoryError::Missing(path.to_string()))
    }

    fn list(&self) -> Result<Vec<(FilePath, u64)>, RepositoryError> {
        let invalid = || {
            let cause = "the response is not a valid listing; check AWS_ENDPOINT_URL";
            RepositoryError::Misconfigured(self.describe("list", cause))
        };
        let (mut files, mut token) = (Vec::new(), None::<String>);
        loop {
            let mut list = self.bucket.list_objects_v2(Some(&self.credentials));
            list.with_prefix(&self.prefix);
            if let Some(token) = &token {
                list.with_continuation_token(token.clone());
            }
            let request = SignedRequest::new("list", Method::GET, list.sign(SIGNATURE_LIFETIME));
            let Some(body) = self.send(&request)? else {
                return Ok(files);
            };
            let page = ListObjectsV2::parse_response(&String::from_utf8_lossy(&body))
                .map_err(|_| invalid())?;
            for object in &page.contents {
                let name = object.key.strip_prefix(&self.prefix);
                if let Some(path) = name.and_then(FilePath::parse) {
                    files.push((path, object.size.ok_or_else(invalid)?));
                }
            }
            match page.next_continuation_token {
                None => return Ok(files),
                next if next == token => return Err(invalid()),
                next => token = next,
            }
        }
    }

    fn delete(&self, path: &FilePath) -> Result<(), RepositoryError> {
        let (key, action) = (self.key(path), format!("delete {path} in"));
        let delete = self.bucket.delete_object(Some(&self.credentials), &key);
        let request = SignedRequest::new(&action, Method::DELETE, delete.sign(SIGNATURE_LIFETIME));
        self.send(&request).map(drop)
    }
}

/// Returns the bucket's name and the prefix of the keys.
fn split_location(location: &str) -> Result<(&str, String), Failure> {
    let mut segments = location.trim_end_matches('/').split('/');
    // A URL would resolve the dots, and so leave the prefix or the bucket.
    let is_valid = segments
        .clone()
        .all(|part| !["", ".", ".."].contains(&part));
    let name = segments
        .next()
        .filter(|name| is_valid && is_word(name, "-._"));
    let name = name.ok_or_else(|| {
        Failure::Usage(
            "the destination must have the form s3://BUCKET/PREFIX, without a login, a port, and empty, `.` or `..` segments".to_owned(),
        )
    })?;
    Ok((name, segments.flat_map(|part| [part, "/"]).collect()))
}

fn bucket(name: &str, region: String, endpoint: Option<String>) -> Result<Bucket, Failure> {
    if !is_word(&region, "-_") {
        let text = format!("AWS_REGION must be a name such as eu-west-1, not '{region}'");
        return Err(Failure::Config(text));
    }
    // Other servers rarely have a host name for each bucket, and AWS has none for these names.
    let is_in_path = endpoint.is_some() || name.contains(['.', '_']) || name != name.to_lowercase();
    let style = match is_in_path {
        true => UrlStyle::Path,
        false => UrlStyle::VirtualHost,
    };
    let endpoint = endpoint.unwrap_or_else(|| format!("https://s3.{region}.amazonaws.com"));
    // Errors name the server, and must not show a login.
    let url = endpoint.parse().ok().filter(|_| !endpoint.contains('@'));
    url.and_then(|url| Bucket::new(url, style, name.to_owned(), region).ok())
        .ok_or_else(|| {
            Failure::Config(
                "AWS_ENDPOINT_URL must be a URL such as https://HOST:PORT, without a login"
                    .to_owned(),
            )
        })
}

/// Returns the `Code` of an S3 error response.
fn error_code(body: &[u8]) -> Option<&str> {
    let (_, rest) = str::from_utf8(body).ok()?.split_once("<Code>")?;
    let (code, _) = rest.split_once('<')?;
    Some(code).filter(|code| code.len() <= 64 && is_word(code, "."))
}

fn is_word(text: &str, punctuation: &str) -> bool {
    text.chars()
        .all(|c| c.is_ascii_alphanumeric() || punctuation.contains(c))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn location_is_split_into_bucket_and_prefix() {
        for (location, prefix) in [
            ("b", ""),
            ("b/", ""),
            ("b/x", "x/"),
            ("b/x y/z//", "x y/z/"),
        ] {
            assert_eq!(split_location(location), Ok(("b", prefix.to_owned())));
        }
        for location in ["", "/x", "b//x", "b/../c", "..", "key:secret@b", "b:9000/x"] {
            assert!(split_location(location).is_err(), "{location}");
        }
    }

    #[test]
    fn bucket_is_in_the_host_name_only_at_aws() {
        let url = |name: &str, region: &str, endpoint: Option<&str>| {
            let bucket = bucket(name, region.to_owned(), endpoint.map(str::to_owned));
            bucket.ok().map(|bucket| bucket.base_url().to_string())
        };
        for (name, endpoint, expected) in [
            ("b", None, "https://b.s3.eu-west-1.amazonaws.com/"),
            ("b.c", None, "https://s3.eu-west-1.amazonaws.com/b.c/"),
            ("b", Some("http://store:9000"), "http://store:9000/b/"),
        ] {
            assert_eq!(url(name, "eu-west-1", endpoint).as_deref(), Some(expected));
        }
        assert_eq!(url("b", "eu-west-1", Some("http://u:p@store")), None);
        assert_eq!(url("b", "example.org/", None), None);
        assert_eq!(url("b", "eu-west-1", Some("store:9000")), None);
    }
}
