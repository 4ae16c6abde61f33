//! The credential store in a cluster with a member that is too old for it.

use std::process::Command;

use super::mixed::{check_membership, start_members};
use super::{release_binary, releases};
use crate::harness::backend::Backend;
use crate::harness::node::DEFAULT_TIMEOUT;
use crate::harness::server::temp_dir;
use crate::harness::{Requirement, acquire_permit, binary, wait_until};

/// The last release that lacks the credential store.
const RELEASE_WITHOUT_STORE: &str = "91c2266c";

#[test]
#[ignore = "release: needs earlier binaries in TIDEGATE_RELEASES"]
fn sign_up_names_the_member_that_is_too_old() {
    let Some(_permit) = acquire_permit(&[Requirement::EarlierReleases]) else { return };
    let backend = Backend::http("b");
    let rule = format!("backends: ['{}']", backend.address());
    for release in releases().skip_while(|release| *release != RELEASE_WITHOUT_STORE) {
        let dir = temp_dir();
        let programs = [("new", binary()), ("old", release_binary(release))];
        let mut members = start_members(&programs, dir.path(), &rule, &rule);
        check_membership(&members);
        let node = &mut members[0].node;
        node.cli("leave").unwrap();
        node.wait_exit(DEFAULT_TIMEOUT);
        let config = format!("state_dir: state\n{}", node.config_text());
        node.rewrite_config(&config);
        node.spawn(Command::new);
        check_membership(&members);

        // The node learns the member's version from a query. Until the response arrives, it treats
        // the member as unresponsive, which `--min-copies 1` allows.
        let add_key = || members[0].node.cli("api-keys add acme --store a --min-copies 1");
        let (error, _) = wait_until("the key is rejected", DEFAULT_TIMEOUT, || match add_key() {
            Ok(output) => {
                assert!(output.contains("not confirmed: old"), "{release}: {output}");
                None
            }
            Err(error) => Some(error),
        });
        assert!(error.contains("upgrade old first"), "{release}: {error}");
    }
}
