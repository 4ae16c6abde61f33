//! Nodes at the limits of their hosts.

mod descriptors;
mod full_disk;
mod memory;
mod out_of_ports;
mod scale;
