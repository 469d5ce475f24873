//! Reads responses into the types that `warren-api-types` shares with the server.

use std::ops::Deref;

use serde::de::DeserializeOwned;
use serde_json::Value;

use super::{Client, Method, Request};
use crate::failure::Failure;

/// A response as its type, and as it was received. `--output json` prints the latter, which also
/// has the fields that only a newer release knows.
#[derive(Debug)]
pub struct Typed<T> {
    /// The parsed response.
    pub body: T,
    /// The response as it was received.
    pub json: Value,
}

impl<T> Deref for Typed<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.body
    }
}

impl<T: DeserializeOwned> Typed<T> {
    /// Parses a response from `path`.
    pub fn parse(json: Value, path: &str) -> Result<Self, Failure> {
        match T::deserialize(&json) {
            Ok(body) => Ok(Self { body, json }),
            Err(error) => Err(Failure::Protocol(format!(
                "{path} returned an unexpected response ({error}); the node may run a different release; check --url"
            ))),
        }
    }
}

impl Client {
    /// Like [`Client::get`], and parses the response.
    pub fn get_typed<T: DeserializeOwned>(
        &self,
        path: &str,
        query: &[(&str, &str)],
    ) -> Result<Typed<T>, Failure> {
        self.send_typed(&Request {
            query,
            ..Request::new(Method::Get, path)
        })
    }

    /// Like [`Client::send_request`], and parses the response.
    pub fn send_typed<T: DeserializeOwned>(
        &self,
        request: &Request<'_>,
    ) -> Result<Typed<T>, Failure> {
        Typed::parse(self.send_request(request)?, request.path)
    }
}
