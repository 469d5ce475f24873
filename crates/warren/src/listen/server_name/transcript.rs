//! Restores the client's hello in both places where rustls authenticates the handshake transcript:
//! the running hash, and a TLS 1.2 client's signature. All cryptography is delegated.

use super::hello;
use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::hash::{Context, Hash, HashAlgorithm, Output};
use rustls::crypto::{CipherSuiteCommon, CryptoProvider};
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{
    DigitallySignedStruct, DistinguishedName, Error, SignatureScheme, SupportedCipherSuite,
    Tls12CipherSuite, Tls13CipherSuite,
};
use std::sync::{Arc, LazyLock};

/// Returns ring's provider with hashes that restore the hello.
pub fn provider() -> CryptoProvider {
    // rustls needs static suites. They are leaked once, not on each reload.
    static PROVIDER: LazyLock<CryptoProvider> = LazyLock::new(|| {
        let mut provider = warren_transport::crypto_provider();
        for suite in &mut provider.cipher_suites {
            *suite = restoring_suite(*suite);
        }
        provider
    });
    PROVIDER.clone()
}

fn restoring_suite(suite: SupportedCipherSuite) -> SupportedCipherSuite {
    let restoring = |common: &CipherSuiteCommon| CipherSuiteCommon {
        hash_provider: leak(RestoringHash(common.hash_provider)),
        ..*common
    };
    match suite {
        SupportedCipherSuite::Tls12(suite) => {
            let common = restoring(&suite.common);
            leak(Tls12CipherSuite { common, ..*suite }).into()
        }
        SupportedCipherSuite::Tls13(suite) => {
            let common = restoring(&suite.common);
            leak(Tls13CipherSuite { common, ..*suite }).into()
        }
    }
}

fn leak<T>(value: T) -> &'static T {
    Box::leak(Box::new(value))
}

fn restored(messages: &[u8]) -> Vec<u8> {
    let mut messages = messages.to_vec();
    hello::swap_name_type(&mut messages);
    messages
}

struct RestoringHash(&'static dyn Hash);

impl Hash for RestoringHash {
    fn start(&self) -> Box<dyn Context> {
        Box::new(RestoringContext(self.0.start()))
    }

    fn hash(&self, data: &[u8]) -> Output {
        // rustls hashes transcripts only through `start`.
        self.0.hash(data)
    }

    fn output_len(&self) -> usize {
        self.0.output_len()
    }

    fn algorithm(&self) -> HashAlgorithm {
        self.0.algorithm()
    }
}

struct RestoringContext(Box<dyn Context>);

impl Context for RestoringContext {
    fn fork_finish(&self) -> Output {
        self.0.fork_finish()
    }

    fn fork(&self) -> Box<dyn Context> {
        Box::new(Self(self.0.fork()))
    }

    fn finish(self: Box<Self>) -> Output {
        self.0.finish()
    }

    fn update(&mut self, data: &[u8]) {
        // Each update begins at a message boundary, and each ClientHello has its own update.
        self.0.update(&restored(data));
    }
}

/// A verifier that restores the hello for TLS 1.2, where a client signs the messages themselves.
#[derive(Debug)]
pub struct RestoringVerifier(pub Arc<dyn ClientCertVerifier>);

impl ClientCertVerifier for RestoringVerifier {
    fn offer_client_auth(&self) -> bool {
        self.0.offer_client_auth()
    }

    fn client_auth_mandatory(&self) -> bool {
        self.0.client_auth_mandatory()
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.0.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.0.verify_client_cert(end_entity, intermediates, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.0.verify_tls12_signature(&restored(message), cert, dss)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.0.verify_tls13_signature(message, cert, dss)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_verify_schemes()
    }

    fn requires_raw_public_keys(&self) -> bool {
        self.0.requires_raw_public_keys()
    }
}
