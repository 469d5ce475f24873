//! Recognizes the addresses of other machines, so that no command takes one for a local directory.

use std::path::PathBuf;

/// Returns whether a path looks like a URL, even a mistyped one, or like an address for scp or rclone.
fn looks_remote(path: &str) -> bool {
    let first = path.split('/').next().unwrap_or_default();
    // The names of backups often contain a time of day.
    let is_time = |(before, rest): (&str, &str)| {
        let hours = before
            .rsplit(['T', '-', '_', ' '])
            .next()
            .unwrap_or_default();
        let digits = |text: &str| text.bytes().take_while(u8::is_ascii_digit).count();
        (hours.len(), digits(hours), digits(rest)) == (2, 2, 2)
    };
    first.split_once(':').is_some_and(|parts| !is_time(parts))
        || path.to_ascii_lowercase().starts_with("s3//")
}

/// Checks the path of a single backup on a command line.
///
/// # Errors
/// Fails with a remedy if the path looks like the address of another machine.
pub fn local_path(path: PathBuf) -> Result<PathBuf, &'static str> {
    if looks_remote(&path.to_string_lossy()) {
        return Err(
            "expected a path on this machine; `warrenctl backup follow` stores instants in S3, and \
             `warrenctl backup extract` turns one into a backup; begin a local path of this form with ./",
        );
    }
    Ok(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_remote_and_times_are_not() {
        for path in ["s3://a/b", "S3:/a", "s3//a", "host:dir", "10.0.0.1:9000/a"] {
            assert!(looks_remote(path), "{path}");
        }
        for path in ["10.0.0.15:22/a", "nas01:22/a", "s3:01-daily"] {
            assert!(looks_remote(path), "{path}");
        }
        for path in [
            "daily-03:00",
            "./s3://a",
            "/a:b",
            "-",
            "2027-01-10T03:00:00+01:00",
        ] {
            assert!(!looks_remote(path), "{path}");
        }
    }
}
