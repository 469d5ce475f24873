//! `warrenctl password`: hashes passwords with Argon2id or in RabbitMQ's formats, so that
//! definitions files need no plain-text passwords. Also reads passwords for the user commands.

use std::io::{IsTerminal as _, Read as _};

use argon2::password_hash::{PasswordHasher as _, SaltString};
use argon2::{Argon2, Params, Version};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use clap::{Subcommand, ValueEnum};
use sha2::{Digest as _, Sha256, Sha512};

use crate::failure::Failure;
use crate::{output, text};

const SALT_BYTES: usize = 16;
/// Salt length of RabbitMQ's hashes.
const RABBITMQ_SALT_BYTES: usize = 4;
/// Argon2id memory cost: the minimum that OWASP recommends, which the server also uses.
const MEMORY_KIB: u32 = 19 * 1024;
const PASSES: u32 = 2;

/// Subcommands of `warrenctl password`.
#[derive(Debug, Subcommand)]
pub enum Verb {
    /// Print the salted hash of a password, for use as password_hash in definitions.
    #[command(after_help = "Example: warrenctl password hash < secret.txt")]
    Hash(Hash),
}

/// Arguments of `password hash`.
#[derive(Debug, clap::Args)]
pub struct Hash {
    /// Password; if omitted, it is prompted for or read from the first line of standard input.
    secret: Option<String>,
    /// Hash algorithm.
    #[arg(long, value_enum, default_value_t = Algorithm::Argon2id)]
    algorithm: Algorithm,
}

/// Password hash algorithms.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Algorithm {
    /// Argon2id, which RabbitMQ does not support.
    Argon2id,
    /// rabbit_password_hashing_sha256
    Sha256,
    /// rabbit_password_hashing_sha512
    Sha512,
}

impl Hash {
    /// Creates the arguments for hashing with RabbitMQ's default algorithm.
    pub fn as_rabbitmq(secret: Option<String>) -> Self {
        Self {
            secret,
            algorithm: Algorithm::Sha256,
        }
    }
}

/// Runs a `password` subcommand.
pub fn run(verb: &Verb) -> Result<(), Failure> {
    let Verb::Hash(options) = verb;
    let password = match &options.secret {
        Some(password) => password.clone(),
        None => read()?,
    };
    let mut salt = [0; SALT_BYTES];
    std::fs::File::open("/dev/urandom")
        .and_then(|mut random| random.read_exact(&mut salt))
        .map_err(|error| Failure::Input(format!("failed to generate a salt: {error}")))?;
    let hash = hash_password(salt, &password, options.algorithm)?;
    output::write(&format!("{hash}\n"))
}

/// Rejects an empty password, which usually comes from an unset variable or a blank line.
pub fn require_non_empty(password: &str) -> Result<&str, Failure> {
    if password.is_empty() {
        let message = "the password is empty, which would prevent login; to remove a password, use `warrenctl clear_password USER`";
        return Err(Failure::Input(message.to_owned()));
    }
    Ok(password)
}

/// Reads a non-empty password: from a prompt without echo on a terminal, otherwise from the first
/// line of standard input.
pub fn read() -> Result<String, Failure> {
    require_non_empty(&read_from_stdin()?).map(str::to_owned)
}

fn read_from_stdin() -> Result<String, Failure> {
    let to_failure = |error| {
        Failure::Input(format!(
            "failed to read the password from standard input: {error}"
        ))
    };
    if std::io::stdin().is_terminal() {
        let prompt = rpassword::ConfigBuilder::new().output_writer(std::io::stderr());
        return rpassword::prompt_password_with_config("Password: ", prompt.build())
            .map_err(to_failure);
    }
    let line = text::first_line(std::io::stdin().lock()).map_err(to_failure)?;
    line.ok_or_else(|| Failure::Input("no password on standard input".to_owned()))
}

fn hash_password(
    full_salt: [u8; SALT_BYTES],
    password: &str,
    algorithm: Algorithm,
) -> Result<String, Failure> {
    let mut bytes = full_salt[..RABBITMQ_SALT_BYTES].to_vec();
    let salt = bytes.clone();
    match algorithm {
        Algorithm::Argon2id => return argon2id(full_salt, password),
        Algorithm::Sha256 => {
            let hash = Sha256::new().chain_update(&salt).chain_update(password);
            bytes.extend_from_slice(&hash.finalize());
        }
        Algorithm::Sha512 => {
            let hash = Sha512::new().chain_update(&salt).chain_update(password);
            bytes.extend_from_slice(&hash.finalize());
        }
    }
    Ok(STANDARD.encode(bytes))
}

fn argon2id(salt: [u8; SALT_BYTES], password: &str) -> Result<String, Failure> {
    let to_failure =
        |cause: String| Failure::Input(format!("failed to hash the password: {cause}"));
    let params = Params::new(MEMORY_KIB, PASSES, 1, None).map_err(|e| to_failure(e.to_string()))?;
    let salt = SaltString::encode_b64(&salt).map_err(|e| to_failure(e.to_string()))?;
    let hash = Argon2::new(argon2::Algorithm::Argon2id, Version::V0x13, params)
        .hash_password(password.as_bytes(), &salt)
        .map_err(|e| to_failure(e.to_string()))?;
    Ok(hash.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hashes_match_expected_formats() {
        // The example from RabbitMQ's documentation.
        let mut salt = [0; SALT_BYTES];
        salt[..4].copy_from_slice(&[0x90, 0x8d, 0xc6, 0x0a]);
        let hashed =
            |password, algorithm| hash_password(salt, password, algorithm).unwrap_or_default();
        assert_eq!(
            hashed("test12", Algorithm::Sha256),
            "kI3GCqW5JLMJa4iX1lo7X4D6XbYqlLgxIs30+P6tENUV2POR"
        );
        assert_eq!(hashed("", Algorithm::Sha512).len(), 92);
        let argon2_hash = hashed("x", Algorithm::Argon2id);
        assert!(
            argon2_hash.starts_with("$argon2id$v=19$m=19456,t=2,p=1$"),
            "{argon2_hash}"
        );
    }
}
