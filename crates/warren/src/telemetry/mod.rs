//! The server's log, audit log and trace export.

mod audit_file;
pub(crate) mod logging;
pub(crate) mod traces;
