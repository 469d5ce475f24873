//! The bodies of SASL frames (part 5, section 5.3).

use super::Symbols;
use super::composite::composite;
use super::field::choices;

composite! {
    /// Announces the server's mechanisms.
    pub struct SaslMechanisms<'a>(0x40, "sasl-mechanisms") {
        /// The mechanisms, with the preferred one first.
        Expected mechanisms: Symbols<'a>,
    }
}

composite! {
    /// Selects a mechanism.
    pub struct SaslInit<'a>(0x41, "sasl-init") {
        /// The name of the mechanism.
        Mandatory mechanism: &'a str as symbol,
        /// The mechanism's first message.
        Optional initial_response: Option<&'a [u8]>,
        /// The host that the client wants to reach.
        Optional hostname: Option<&'a str>,
    }
}

composite! {
    /// Asks the client for a response.
    pub struct SaslChallenge<'a>(0x42, "sasl-challenge") {
        /// The mechanism's message.
        Expected challenge: &'a [u8],
    }
}

composite! {
    /// Answers a challenge.
    pub struct SaslResponse<'a>(0x43, "sasl-response") {
        /// The mechanism's message.
        Expected response: &'a [u8],
    }
}

composite! {
    /// Ends the SASL exchange.
    pub struct SaslOutcome<'a>(0x44, "sasl-outcome") {
        /// The result.
        Mandatory code: SaslCode,
        /// The mechanism's last message.
        Optional additional_data: Option<&'a [u8]>,
    }
}

choices! {
    /// The result of a SASL exchange.
    pub enum SaslCode: u8 {
        /// The client is authenticated.
        #[default]
        Ok = 0,
        /// The credentials were refused.
        Auth = 1,
        /// The server failed.
        Sys = 2,
        /// The server failed, and a retry will not help.
        SysPerm = 3,
        /// The server failed temporarily.
        SysTemp = 4,
    }
}
