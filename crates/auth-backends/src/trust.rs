//! The CAs against which a backend verifies its service's certificate.

use crate::config::InvalidKey;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use std::path::Path;

/// Loads the CAs in the file `ca`, or else the system's.
pub(crate) fn load_roots(
    dir: &Path,
    ca: Option<&Path>,
) -> Result<Vec<CertificateDer<'static>>, InvalidKey> {
    let Some(path) = ca.map(|ca| dir.join(ca)) else {
        // A system without CAs can still use services without TLS.
        return Ok(rustls_native_certs::load_native_certs().certs);
    };
    let roots =
        CertificateDer::pem_file_iter(&path).and_then(Iterator::collect::<Result<Vec<_>, _>>);
    let problem = match roots {
        Ok(roots) if !roots.is_empty() => return Ok(roots),
        Ok(_) => "it contains no certificate".to_owned(),
        Err(error) => error.to_string(),
    };
    let problem = format!("failed to load {}: {problem}", path.display());
    Err(InvalidKey::new("ca", problem))
}
