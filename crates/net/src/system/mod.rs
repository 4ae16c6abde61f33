//! Interfaces to the process and its host: memory, privileges, clocks and standard output.

#[cfg(feature = "node")]
pub(super) mod allocator;
#[cfg(feature = "node")]
pub mod capabilities;
#[cfg(feature = "node")]
pub mod crash_guard;
#[cfg(feature = "node")]
pub mod fd_passing;
#[cfg(feature = "node")]
pub mod file_lease;
#[cfg(feature = "node")]
pub mod hook;
#[cfg(feature = "node")]
pub(super) mod host;
pub mod line_writer;
#[cfg(feature = "node")]
pub(super) mod reader_gone;
#[cfg(feature = "node")]
pub(super) mod timer;
#[cfg(feature = "node")]
pub(super) mod user;
