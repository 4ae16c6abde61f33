//! The table of items.

use super::{Backup, Damage, Item, Repair, Scope};

/// Everything that tidegate stores in `state_dir`.
pub const ITEMS: &[Item] = &[
    NODE_STATE,
    RECENT_OVERRIDES,
    EXPIRED_OVERRIDES,
    USAGE,
    POOLS,
    PURGES,
    MEMBERS,
    MAINTENANCE,
    ACTIVE_BACKENDS,
    UNCONFIRMED_CHOICES,
    WEBHOOKS,
    HISTORY,
    REVISIONS,
    REVISION_MARKER,
    AWAITING_STATE,
    ACME,
    FALLBACK_CERTIFICATES,
    CREDENTIALS,
    REVOKED_KEYS,
    REVOKED_KEYS_SPARE,
    DISCOVERY,
    JWT_KEYS,
    LAST_RULES,
    LISTS,
    ROTATED_KEYS,
    QUIC_SECRET,
    SESSION_SECRET,
    SESSIONS,
    COLLECTIONS,
    OWNER,
    OTHER_CLUSTERS,
    INVITED,
    LOCK,
    GIT_IGNORE,
    LOSS_NOTICE,
    LAST_GOOD,
    PENDING_BACKUP,
    LAST_BACKUP,
    BEFORE_RESTORE,
];

const COPY: Backup = Backup::Copy { except: &[] };

/// A backup needs the overrides, but neither the node's identity nor its peers.
pub const NODE_STATE: Item = Item {
    name: "state.json",
    contents: "the node ID, bans and overrides",
    scope: Scope::Membership,
    repair: Repair::Store,
    damage: Damage::SetAside,
    backup: Backup::Export,
};

/// Exists only between a command and the next write of a large [`NODE_STATE`].
pub const RECENT_OVERRIDES: Item = Item {
    name: "state.json.recent",
    contents: "the latest overrides",
    scope: Scope::Cluster,
    repair: Repair::Never,
    damage: Damage::SetAside,
    backup: Backup::Omit,
};

/// Written by a member that was offline for more than a week, and reported until it is deleted.
pub const EXPIRED_OVERRIDES: Item = Item {
    name: tidegate_cluster::state::EXPIRED_FILE,
    contents: "the expired overrides",
    scope: Scope::Cluster,
    repair: Repair::Never,
    damage: Damage::Discard,
    backup: Backup::Omit,
};

/// In a cluster, each node's file has only a part of the usage, and the gossip agent repairs it.
pub const USAGE: Item = Item {
    name: tidegate_cluster::limits::usage_store::FILE_NAME,
    contents: "the rate limit usage",
    scope: Scope::Membership,
    repair: Repair::Monitor,
    damage: Damage::SetAside,
    backup: Backup::Export,
};

/// The pools that the saved overrides refer to.
pub const POOLS: Item = Item {
    name: "pools.json",
    contents: "the pool layout",
    scope: Scope::Cluster,
    repair: Repair::Monitor,
    damage: Damage::Discard,
    backup: COPY,
};

/// A restored cluster has an empty cache, so it needs no purges.
pub const PURGES: Item = Item {
    name: "purges.json",
    contents: "the purge log",
    scope: Scope::Membership,
    repair: Repair::Monitor,
    damage: Damage::SetAside,
    backup: Backup::Omit,
};

/// The register of the nodes that belong to the cluster.
pub const MEMBERS: Item = Item {
    name: "members.json",
    contents: "the expected nodes",
    scope: Scope::Membership,
    repair: Repair::Monitor,
    damage: Damage::SetAside,
    backup: Backup::Omit,
};

/// The records of this node and of its peers.
pub const MAINTENANCE: Item = Item {
    name: "maintenance.json",
    contents: "the maintenance state",
    scope: Scope::Cluster,
    repair: Repair::Monitor,
    damage: Damage::SetAside,
    backup: Backup::Omit,
};

/// Only releases up to 0.8.0 write this file. The node moves its choices to [`NODE_STATE`].
pub const ACTIVE_BACKENDS: Item = Item {
    name: "active-backends.json",
    contents: "the active backends",
    scope: Scope::Cluster,
    repair: Repair::Never,
    damage: Damage::SetAside,
    backup: Backup::Copy { except: &[] },
};

/// An empty file that exists while peers may have newer choices than [`NODE_STATE`] contains.
pub const UNCONFIRMED_CHOICES: Item = Item {
    name: "unconfirmed-backends",
    contents: "the marker of unconfirmed active backends",
    scope: Scope::Cluster,
    repair: Repair::Never,
    damage: Damage::Discard,
    backup: Backup::Omit,
};

/// The reported problems and the queue of each webhook.
pub const WEBHOOKS: Item = Item {
    name: "webhooks.json",
    contents: "the queued webhook messages",
    scope: Scope::Cluster,
    repair: Repair::Monitor,
    damage: Damage::SetAside,
    backup: Backup::Omit,
};

/// New records are appended, so a copy could end within a record.
pub const HISTORY: Item = Item {
    name: "changes.log",
    contents: "the history of changes",
    scope: Scope::Cluster,
    repair: Repair::Monitor,
    damage: Damage::SetAside,
    backup: Backup::Export,
};

/// Restored votes would break the node's later promises, and `files` is extracted from a revision.
pub const REVISIONS: Item = Item {
    name: "shared-config",
    contents: "the shared configuration",
    scope: Scope::Membership,
    repair: Repair::Store,
    damage: Damage::ReportUntilRecovered,
    backup: Backup::Copy { except: &["quorum.json", "files", "probe"] },
};

/// An empty file, which shows that [`REVISIONS`] should contain a revision.
pub const REVISION_MARKER: Item = Item {
    name: "shared-config.used",
    contents: "the marker of the shared configuration",
    scope: Scope::Membership,
    repair: Repair::Store,
    damage: Damage::Discard,
    backup: COPY,
};

/// An empty file that exists while a new node waits for its cluster's rules or credentials.
pub const AWAITING_STATE: Item = Item {
    name: "awaiting-state",
    contents: "the marker of a new node",
    scope: Scope::Cluster,
    repair: Repair::Never,
    damage: Damage::Discard,
    backup: Backup::Omit,
};

/// A damaged record is fetched from a peer or ordered again.
pub const ACME: Item = Item {
    name: "acme",
    contents: "the ACME accounts and certificates",
    scope: Scope::Cluster,
    repair: Repair::Store,
    damage: Damage::Discard,
    backup: COPY,
};

/// The certificates that the rules last served, with their private keys.
pub const FALLBACK_CERTIFICATES: Item = Item {
    name: "fallback-certificates.json",
    contents: "the fallback certificates",
    scope: Scope::Cluster,
    repair: Repair::Monitor,
    damage: Damage::SetAside,
    backup: COPY,
};

/// A database that is modified in place.
pub const CREDENTIALS: Item = Item {
    name: tidegate_credentials::FILE_NAME,
    contents: "the API keys and admin tokens",
    scope: Scope::Cluster,
    repair: Repair::Store,
    damage: Damage::ReportUntilRecovered,
    backup: Backup::Export,
};

/// The revocations from keys files.
pub const REVOKED_KEYS: Item = Item {
    name: "revoked-keys.json",
    contents: "the revoked API keys",
    scope: Scope::Cluster,
    repair: Repair::Monitor,
    damage: Damage::SetAside,
    backup: COPY,
};

/// A second copy, because a node that loses [`REVOKED_KEYS`] could accept revoked keys again.
pub const REVOKED_KEYS_SPARE: Item =
    Item { name: "revoked-keys.spare.json", backup: Backup::Omit, ..REVOKED_KEYS };

/// A service of the same name can have other backends in another cluster.
pub const DISCOVERY: Item = Item {
    name: "discovery.json",
    contents: "the discovered backends",
    scope: Scope::Cluster,
    repair: Repair::Monitor,
    damage: Damage::Discard,
    backup: Backup::Omit,
};

/// A backup could bring back a key that its issuer has removed.
pub const JWT_KEYS: Item = Item {
    name: "jwks.json",
    contents: "the keys of JWT issuers",
    scope: Scope::Cluster,
    repair: Repair::Monitor,
    damage: Damage::Discard,
    backup: Backup::Omit,
};

/// Describes the rules that last ran. A restored node starts with the rules of its backup.
pub const LAST_RULES: Item = Item {
    name: "last-rules.json",
    contents: "the summary of the last rules",
    scope: Scope::Cluster,
    repair: Repair::Monitor,
    damage: Damage::Discard,
    backup: Backup::Omit,
};

/// Describes files of this host by their paths and inodes.
pub const LISTS: Item = Item {
    name: "lists.json",
    contents: "the entries of network files and overrides files",
    scope: Scope::Host,
    repair: Repair::Monitor,
    damage: Damage::Discard,
    backup: Backup::Omit,
};

/// The node needs these keys to find out which cluster it is in, so they cannot be archived. They
/// apply only to a key file with the same salt.
pub const ROTATED_KEYS: Item = Item {
    name: "rotated.keys",
    contents: "the rotated gossip keys",
    scope: Scope::Host,
    repair: Repair::Store,
    damage: Damage::ReportUntilRecovered,
    backup: COPY,
};

/// The secret for stateless resets of this host's connections.
pub const QUIC_SECRET: Item = Item {
    name: "quic-reset.key",
    contents: "the QUIC reset key",
    scope: Scope::Host,
    repair: Repair::Monitor,
    damage: Damage::Discard,
    backup: Backup::Omit,
};

/// Only a standalone node has this secret. A backup could bring back a secret that has leaked, and
/// its loss only makes users sign in again.
pub const SESSION_SECRET: Item = Item {
    name: "session.key",
    contents: "the key of sign-in sessions",
    scope: Scope::Cluster,
    repair: Repair::Monitor,
    damage: Damage::Discard,
    backup: Backup::Omit,
};

/// While the node is stopped, the file also has the encrypted results of recent refreshes.
pub const SESSIONS: Item = Item {
    name: "sessions.json",
    contents: "the signed-out sessions",
    scope: Scope::Cluster,
    repair: Repair::Monitor,
    damage: Damage::SetAside,
    backup: Backup::Omit,
};

/// The directory for the files of replicated collections that need no policy of their own. Peers
/// have copies of them.
pub const COLLECTIONS: Item = Item {
    name: "collections",
    contents: "the replicated collections",
    scope: Scope::Cluster,
    repair: Repair::Monitor,
    damage: Damage::Discard,
    backup: COPY,
};

/// Identifies the cluster that the other items belong to. Without it, the node consults its peers.
/// A restore writes a new one.
pub const OWNER: Item = Item {
    name: "cluster.json",
    contents: "the owner of the state",
    scope: Scope::Host,
    repair: Repair::Store,
    damage: Damage::Discard,
    backup: Backup::Omit,
};

/// The archives of the items whose scope is a cluster.
pub const OTHER_CLUSTERS: Item = Item {
    name: "other-clusters",
    contents: "the state of previous clusters",
    scope: Scope::Host,
    repair: Repair::Never,
    damage: Damage::Discard,
    backup: Backup::Omit,
};

/// `tidegate join` creates this file, and the next start removes it. It is empty without `--force`.
pub const INVITED: Item = Item {
    name: "invited",
    contents: "the marker of an invitation",
    scope: Scope::Host,
    repair: Repair::Never,
    damage: Damage::Discard,
    backup: Backup::Omit,
};

/// An empty file that a running node locks. An upgrade passes on its descriptor.
pub const LOCK: Item = Item {
    name: "lock",
    contents: "the lock of the directory",
    scope: Scope::Host,
    repair: Repair::Never,
    damage: Damage::Discard,
    backup: Backup::Omit,
};

/// Keeps the other items out of any Git repository that contains the directory.
pub const GIT_IGNORE: Item = Item {
    name: ".gitignore",
    contents: "the exclusion from Git",
    scope: Scope::Host,
    repair: Repair::Store,
    damage: Damage::Discard,
    backup: Backup::Omit,
};

/// An empty file in a default directory that has replaced a vanished one. It is reported until it is
/// deleted.
pub const LOSS_NOTICE: Item = Item {
    name: "previous-state-lost",
    contents: "the notice of a lost directory",
    scope: Scope::Host,
    repair: Repair::Never,
    damage: Damage::Discard,
    backup: Backup::Omit,
};

/// The packages and the Kubernetes manifests point `--last-good` to this directory.
pub const LAST_GOOD: Item = Item {
    name: "last-good",
    contents: "the last good configuration",
    scope: Scope::Host,
    repair: Repair::Never,
    damage: Damage::Discard,
    backup: Backup::Omit,
};

/// The node writes this archive, and `tidegate backup` moves it to its destination.
pub const PENDING_BACKUP: Item = Item {
    name: "pending-backup",
    contents: "the backup in progress",
    scope: Scope::Host,
    repair: Repair::Never,
    damage: Damage::Discard,
    backup: Backup::Omit,
};

/// Exists only on a node that has made a complete backup.
pub const LAST_BACKUP: Item = Item {
    name: "last-backup.json",
    contents: "the time of the last backup",
    scope: Scope::Cluster,
    repair: Repair::Never,
    damage: Damage::Discard,
    backup: Backup::Omit,
};

/// `tidegate restore` moves the items that it replaces into this directory.
pub const BEFORE_RESTORE: Item = Item {
    name: "before-restore",
    contents: "the state from before a restore",
    scope: Scope::Host,
    repair: Repair::Never,
    damage: Damage::Discard,
    backup: Backup::Omit,
};
