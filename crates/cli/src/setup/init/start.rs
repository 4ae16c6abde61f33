//! `tidegate init --start`: configures the packaged service and starts it.

use super::{
    Contents, InitError, InitOptions, KEYS_FILE_NAME, Location, check_destination, write_files,
};
use crate::console::{CliError, failed, print};
use crate::setup::keys;
use crate::setup::service::{self, Goal};

pub(super) fn run(mut options: InitOptions) -> Result<(), CliError> {
    if !service::runs(&options.file) {
        return Err(failed(format!(
            "`--start` requires systemd and the file {}; omit the option, and start the node with \
             `tidegate run`",
            service::CONFIG_FILE
        )));
    }
    if !options.force && service::is_edited(&options.file) {
        return Err(failed(InitError::Exists(options.file)));
    }
    options.force = true;
    if options.cluster && options.node_name.is_none() {
        options.node_name = Some(service::host_name()?);
    }
    let keys_file = check_destination(&options.file).map_err(failed)?.join(KEYS_FILE_NAME);
    let is_first_node = options.cluster && options.join.is_empty();
    if is_first_node && options.keys.is_none() && !keys_file.exists() {
        keys::generate(&keys_file).map_err(failed)?;
        print(&format!("created the gossip key {}\n", keys_file.display()))?;
    }
    let output = write_files(&options, &Location::for_file(&options.file)).map_err(failed)?;
    print(&(output.join("\n") + "\n"))?;
    if !options.floating_ips.is_empty() {
        service::allow_floating_ips()?;
    }
    service::restart(Goal::Ready)?;
    if options.contents == Contents::Node {
        print("add another node with: tidegate invite\n")?;
    }
    Ok(())
}
