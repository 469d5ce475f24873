//! Sets a node's memory and disk alarm thresholds, using rabbitmqctl's syntax and size units.

use serde_json::{Value, json};
use warren_model::units::Quantity;

use crate::client::{Method, segment};
use crate::commands::Context;
use crate::failure::Failure;

/// Implements `set_vm_memory_high_watermark FRACTION` and its `absolute SIZE` variant.
pub fn set_memory(context: &Context, args: &[String]) -> Result<(), Failure> {
    let amount = match args {
        [fraction] => parse_memory_factor(fraction, 1.0),
        [kind, size] if kind == "absolute" => parse_size(size),
        _ => None,
    };
    let usage = "expected a fraction of memory from 0 to 1, or `absolute` and a size such as 2GiB";
    set(context, "memory", amount, usage)
}

/// Implements `set_disk_free_limit SIZE` and its `mem_relative FACTOR` variant.
pub fn set_disk_free(context: &Context, args: &[String]) -> Result<(), Failure> {
    let amount = match args {
        [size] => parse_size(size),
        [kind, factor] if kind == "mem_relative" => parse_memory_factor(factor, f64::MAX),
        _ => None,
    };
    let usage = "expected a size such as 5GB, or `mem_relative` and a factor such as 1.5";
    set(context, "disk_free", amount, usage)
}

fn set(context: &Context, key: &str, amount: Option<Value>, usage: &str) -> Result<(), Failure> {
    let amount = amount.ok_or_else(|| Failure::Usage(usage.to_owned()))?;
    let node = super::probes::node_name(context)?;
    let path = format!("/api/nodes/{}/watermarks", segment(&node));
    let done = format!("limit set on {node} until its next restart");
    context.send_change(Method::Put, &path, Some(&json!({key: amount})), &done)
}

fn parse_memory_factor(text: &str, max: f64) -> Option<Value> {
    let factor: f64 = text.parse().ok()?;
    (0.0..=max)
        .contains(&factor)
        .then(|| json!({"of_memory": factor}))
}

fn parse_size(text: &str) -> Option<Value> {
    Quantity::new(text)
        .bytes()
        .map(|bytes| json!({"bytes": bytes}))
}
