//! The server's log, audit log and trace export.

mod audit_file;
pub(crate) mod certificate_expiry;
mod line;
pub(crate) mod logging;
mod operator_log;
mod rate_limit;
pub(crate) mod traces;
