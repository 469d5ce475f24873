//! Polls the nodes' health endpoint until they are ready to route messages, and prints each node's
//! reason while it is not.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use base64::Engine as _;
use serde_json::Value;

use super::nodes::Node;
use super::process::{NodeProcess, log_tail};
use warren_test_support::Interrupt;

/// Startup timeout. A first start bootstraps the cluster and elects leaders, and may share two
/// cores with a build.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(90);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Interval at which an unchanged reason is printed again.
const REMINDER_INTERVAL: Duration = Duration::from_secs(10);

/// Waits until every node reports that it is healthy.
///
/// Fails if one of `children` exits or the timeout expires. The error includes the end of the
/// node's log.
pub fn wait(nodes: &[&Node], children: &mut [NodeProcess], interrupt: &Interrupt) -> Result<()> {
    let begin = Instant::now();
    let mut last_printed: Vec<Option<(String, Instant)>> = nodes.iter().map(|_| None).collect();
    let mut ready = vec![false; nodes.len()];
    loop {
        interrupt.check()?;
        for ((node, last_printed), ready) in nodes.iter().zip(&mut last_printed).zip(&mut ready) {
            if *ready {
                continue;
            }
            let child = children
                .iter_mut()
                .find(|child| child.number == node.number);
            if let Some(status) = child
                .map(NodeProcess::take_exit_status)
                .transpose()?
                .flatten()
            {
                bail!(
                    "{} exited ({status}); last lines of {}:\n{}",
                    node.name,
                    node.log_file().display(),
                    log_tail(node)
                );
            }
            match check_health(node) {
                Ok(()) => {
                    *ready = true;
                    println!(
                        "{} is ready after {:.1} s",
                        node.name,
                        begin.elapsed().as_secs_f64()
                    );
                }
                Err(reason) => {
                    let should_print = last_printed.as_ref().is_none_or(|(last, at)| {
                        *last != reason || at.elapsed() > REMINDER_INTERVAL
                    });
                    if should_print {
                        println!("{} is not ready yet: {reason}", node.name);
                        *last_printed = Some((reason, Instant::now()));
                    }
                }
            }
        }
        if ready.iter().all(|ready| *ready) {
            return Ok(());
        }
        if begin.elapsed() > STARTUP_TIMEOUT {
            let late: Vec<&&Node> = nodes
                .iter()
                .zip(&ready)
                .filter(|(_, ready)| !**ready)
                .map(|(node, _)| node)
                .collect();
            let tails: String = late
                .iter()
                .map(|node| {
                    format!(
                        "last lines of {}:\n{}",
                        node.log_file().display(),
                        log_tail(node)
                    )
                })
                .collect();
            bail!(
                "not all nodes were ready within {} s; {tails}",
                STARTUP_TIMEOUT.as_secs()
            );
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

fn check_health(node: &Node) -> Result<(), String> {
    match get(node.http, "/api/health?allow_drained=true") {
        Ok((200, _)) => Ok(()),
        Ok((status, body)) => {
            Err(reason(&body).unwrap_or_else(|| format!("health check returned status {status}")))
        }
        Err(_) => Err("no HTTP response yet".to_owned()),
    }
}

fn reason(body: &str) -> Option<String> {
    let body: Value = serde_json::from_str(body).ok()?;
    body.get("reason")?.as_str().map(str::to_owned)
}

/// Sends a `GET` request as user guest and returns the status and body.
pub fn get(http: SocketAddr, path: &str) -> Result<(u16, String)> {
    let agent: ureq::Agent = ureq::Agent::config_builder()
        .timeout_global(Some(REQUEST_TIMEOUT))
        .http_status_as_error(false)
        .proxy(None)
        .build()
        .into();
    let secret = base64::engine::general_purpose::STANDARD.encode("guest:guest");
    let mut response = agent
        .get(format!("http://{http}{path}"))
        .header("Authorization", format!("Basic {secret}"))
        .call()?;
    Ok((
        response.status().as_u16(),
        response.body_mut().read_to_string()?,
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reason_is_extracted_from_health_response() {
        assert_eq!(
            reason(r#"{"status":"failed","reason":"no leader"}"#),
            Some("no leader".to_owned())
        );
        assert_eq!(reason("<html>"), None);
    }
}
