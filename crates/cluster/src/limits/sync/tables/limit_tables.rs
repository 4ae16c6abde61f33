//! Manages the owner table of each limit, including its algorithm and capacity.
//!
//! A foreign limit is one that only other nodes have, and it is counted with the parameters that
//! they report. This also covers a starting node, which can receive a handover before it has loaded
//! its own limits.

use std::time::{Duration, Instant};

use tidegate_base::common::LimitId;
use tidegate_limits::limiter::meter::Meter;
use tidegate_limits::limiter::reload::former_usage::{FormerUsage, ReplacedTable};
use tidegate_limits::limiter::ticks::ticks_of;
use tidegate_limits::{LevelSink, LimitSpec};

use super::OwnerTables;
use super::spares::table_capacity;
use crate::limits::owner_table::{KeyCopy, OwnerTable, TableTime};
use crate::wire::limits::WireAlgorithm;
use crate::wire::usage::LimitInfo;

/// Maximum number of foreign limits. They include a node's former tiers, the new tiers of its peers
/// during a rollout, and all limits until the node has loaded its own.
pub(in crate::limits::sync) const MAX_FOREIGN_LIMITS: usize = 1 << 18;
/// Maximum number of foreign limits without a report for [`FOREIGN_TABLE_RETENTION`]. Each edit of
/// the overrides can add more, and they must leave room for the limits that are in use.
pub(in crate::limits::sync) const MAX_SILENT_FOREIGN_LIMITS: usize = 1 << 16;
/// Maximum number of keys across all foreign limits.
const MAX_FOREIGN_KEYS: usize = 1 << 18;
/// The same bound for limits whose `max_keys` a peer or the usage file has declared.
const MAX_DECLARED_FOREIGN_KEYS: usize = 1 << 24;
/// A foreign limit's table is dropped once it is empty and has had no report for this long.
pub(in crate::limits::sync) const FOREIGN_TABLE_RETENTION: Duration = Duration::from_secs(60);
/// If peers disagree about a foreign limit, the first spec applies until no node has reported it
/// for this long. A larger size applies immediately, because a smaller bucket would cap the usage.
pub(in crate::limits::sync) const FOREIGN_SPEC_TIMEOUT: Duration = Duration::from_secs(5);

/// The usage of a shorter period expires before another edit can need it.
const MIN_PERIOD: Duration = Duration::from_secs(10);

/// Owner table of one limit.
#[derive(Debug)]
pub(in crate::limits::sync) struct LimitTable {
    pub(in crate::limits::sync) keys: OwnerTable,
    /// The limit's algorithm, from the local configuration or else from reports.
    pub(in crate::limits::sync) algorithm: WireAlgorithm,
    pub(in crate::limits::sync) meter: Meter,
    /// This node has served claims for the limit.
    pub(in crate::limits::sync) exact: bool,
    /// Set from a change of the quota until [`OwnerTables::follow_resizes`] runs.
    pub(super) resize: Option<Resize>,
    /// The limit's `max_keys` on another node.
    declared_max_keys: usize,
    /// Set for a foreign limit.
    reported: Option<ReportedSpec>,
}

/// When peers last reported a foreign limit.
#[derive(Clone, Copy, Debug)]
struct ReportedSpec {
    /// Last report of any key.
    last_report: Instant,
    /// Last report whose parameters matched the table's.
    last_matching_report: Instant,
}

impl ReportedSpec {
    fn is_silent(&self, now: Instant) -> bool {
        now.saturating_duration_since(self.last_report) > FOREIGN_TABLE_RETENTION
    }
}

/// The number of foreign limits, and of their keys.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ForeignLimits {
    limits: usize,
    keys: usize,
}

impl ForeignLimits {
    /// Counts the table of a limit that only other nodes have configured.
    fn add(&mut self, table: &LimitTable) {
        self.limits += 1;
        self.keys += table.keys.capacity();
    }
}

impl LimitTable {
    /// Applies the local configuration of `limit`, and keeps the usage that no longer fits in `former`.
    fn configure(
        &mut self,
        (limit, spec): (LimitId, &LimitSpec),
        (now, origin): (TableTime, Instant),
        former: &mut FormerUsage,
    ) {
        let algorithm = WireAlgorithm::from(spec.algorithm);
        if self.algorithm != algorithm {
            self.resize = Resize::new(self, &spec.meter, now);
            former.set_aside(
                ReplacedTable { limit, meter: self.meter, origin },
                Some(&spec.meter),
                || self.keys.buckets(),
            );
        }
        self.set_algorithm(now, algorithm, spec.meter);
    }

    /// Applies new parameters after a reload, or after lost members have reduced the rate.
    pub(super) fn set_algorithm(&mut self, now: TableTime, algorithm: WireAlgorithm, meter: Meter) {
        if self.meter != meter {
            self.keys.convert_meter(now, &self.meter, &meter);
        }
        (self.algorithm, self.meter) = (algorithm, meter);
    }
}

/// A change of a limit's size. Each variant has the previous meter.
#[derive(Debug)]
pub(super) enum Resize {
    /// Tiers may have usage that did not fit in the previous bucket.
    Grown(Meter),
    /// The listed keys have used more tokens than the new bucket holds, or its period is shorter.
    Shrunk(Meter, WireAlgorithm, Vec<KeyCopy>),
}

impl Resize {
    /// Determines which usage must be copied between a limit and its override tiers when `table`
    /// changes to `meter`. A larger bucket may need usage from the tiers. A smaller bucket or a
    /// shorter period would lose usage, so the affected keys are saved. Returns `None` for any
    /// other change.
    pub(super) fn new(table: &LimitTable, meter: &Meter, now: TableTime) -> Option<Self> {
        let old = table.meter;
        if old.refills() && meter.burst() > old.burst() {
            return Some(Resize::Grown(old));
        }
        let is_shorter = !meter.lasts_as_long_as(&old) && old.period() >= ticks_of(MIN_PERIOD);
        (is_shorter || meter.refills() && meter.burst() < old.burst()).then(|| {
            let keys = table.keys.keys_in_use(now, &old, 0..usize::MAX, Duration::ZERO);
            let copies = keys.filter_map(|key| table.keys.copy_of(now, &old, key));
            let capped = copies.filter(|copy| is_shorter || copy.used > meter.burst());
            Resize::Shrunk(old, table.algorithm, capped.collect())
        })
    }
}

impl OwnerTables {
    /// Creates the owner table of `limit` if needed, and returns its meter. The local configuration
    /// takes precedence over the algorithm that a peer `reported`. Returns `None` if neither gives
    /// a valid algorithm, or if there are too many limits that only other nodes have (foreign
    /// limits).
    pub(in crate::limits::sync) fn ensure_table(
        &mut self,
        now: Instant,
        limit: LimitId,
        reported: Option<WireAlgorithm>,
        levels: &dyn LevelSink,
    ) -> Option<Meter> {
        let local_spec = levels.limit_spec(limit, self.started_at);
        let (algorithm, meter) = match &local_spec {
            Some(spec) => (spec.algorithm.into(), spec.meter),
            None => {
                let reported = reported?;
                // Until the limits are loaded, any of them may turn out to be metered.
                let is_metered = self.catalog.is_none() || self.is_metered(limit);
                (reported, Meter::new(reported.to_algorithm()?, self.unix_ms).metered(is_metered))
            }
        };
        let table_time = self.table_time(now);
        if !self.tables.contains_key(&limit) {
            let keys = OwnerTable::new(0, self.hash_seed ^ limit.0, self.interval);
            let table = LimitTable {
                keys,
                algorithm,
                meter,
                exact: false,
                resize: None,
                declared_max_keys: 0,
                reported: None,
            };
            if local_spec.is_none() {
                if self.foreign.limits >= MAX_FOREIGN_LIMITS {
                    return None;
                }
                self.foreign.add(&table);
            }
            self.tables.insert(limit, table);
            for (tier, parent) in self.find_parents([limit].into_iter()) {
                self.owners.parents_mut().insert(tier, parent);
            }
        }
        let table = self.tables.get_mut(&limit)?;
        if let Some(spec) = local_spec {
            let members = self.owners.members().len();
            table.keys.set_capacity(table_capacity(algorithm, spec.keys, members));
            table.configure((limit, &spec), (table_time, self.started_at), &mut self.former);
            return Some(meter);
        }
        // Foreign limits share one budget of keys, which is larger if `max_keys` is known.
        let available =
            |bound: usize| table.keys.capacity() + bound.saturating_sub(self.foreign.keys);
        let max_keys = available(MAX_FOREIGN_KEYS)
            .max(available(MAX_DECLARED_FOREIGN_KEYS).min(table.declared_max_keys));
        table.keys.set_capacity(max_keys);
        let reported = table
            .reported
            .get_or_insert(ReportedSpec { last_report: now, last_matching_report: now });
        reported.last_report = now;
        // While peers disagree about the algorithm, the table keeps its current one. A larger
        // bucket applies immediately, because a smaller one would cap the usage.
        let is_larger_bucket = table.meter.refills() && meter.burst() > table.meter.burst();
        let is_contested = table.algorithm != algorithm
            && !is_larger_bucket
            && now.saturating_duration_since(reported.last_matching_report) <= FOREIGN_SPEC_TIMEOUT;
        if is_contested {
            return Some(table.meter);
        }
        reported.last_matching_report = now;
        let resize = Resize::new(table, &meter, table_time);
        table.set_algorithm(table_time, algorithm, meter);
        if let Some(Resize::Shrunk(_, old, capped)) = resize {
            self.moves.keep_capped_usage(limit, old, capped);
        }
        Some(meter)
    }

    /// Like [`OwnerTables::ensure_table`], for a limit that a peer or the usage file describes.
    pub(in crate::limits::sync) fn ensure_table_from_info(
        &mut self,
        now: Instant,
        info: &LimitInfo,
        levels: &dyn LevelSink,
    ) -> Option<(LimitId, Meter)> {
        let limit = self.resolve_limit_id(info.id);
        let meter = self.ensure_table(now, limit, Some(info.algorithm), levels)?;
        self.tables.get_mut(&limit)?.declared_max_keys = info.max_keys as usize;
        self.compare_windows(now, (limit, meter), info);
        Some((limit, meter))
    }

    /// Describes a limit that this node has, or has a table for.
    pub(in crate::limits::sync) fn limit_info(
        &self,
        now: Instant,
        limit: LimitId,
        levels: &dyn LevelSink,
    ) -> Option<LimitInfo> {
        let (algorithm, meter, max_keys) = match levels.limit_spec(limit, self.started_at) {
            Some(spec) => (spec.algorithm.into(), spec.meter, spec.keys),
            None => self
                .tables
                .get(&limit)
                .map(|table| (table.algorithm, table.meter, table.keys.max_keys()))?,
        };
        let window_left = meter.window_left(self.table_time(now).ticks).as_millis() as u64;
        Some(LimitInfo {
            id: limit.0,
            algorithm,
            max_keys: max_keys.try_into().unwrap_or(u32::MAX),
            window_left_ms: window_left,
        })
    }

    /// The meter of a limit, from the local configuration or else from its table.
    pub(in crate::limits::sync) fn meter(
        &self,
        limit: LimitId,
        levels: &dyn LevelSink,
    ) -> Option<Meter> {
        match (levels.limit_spec(limit, self.started_at), self.tables.get(&limit)) {
            // A load may just have changed the share. A bucket is stored as a refill time, so
            // reading it at another rate would multiply its usage.
            (Some(spec), Some(table))
                if table.meter.refills() && table.algorithm == spec.algorithm.into() =>
            {
                Some(table.meter)
            }
            (Some(spec), _) => Some(spec.meter),
            (None, table) => Some(table?.meter),
        }
    }

    /// Converts the tables after a change of this node's share of the limits.
    pub(in crate::limits::sync) fn apply_rate_shares(
        &mut self,
        now: Instant,
        levels: &dyn LevelSink,
    ) {
        let table_time = self.table_time(now);
        for (limit, table) in &mut self.tables {
            // A table whose quota was edited is converted when the reload is processed.
            if let Some(spec) = levels.limit_spec(*limit, self.started_at)
                && table.algorithm == spec.algorithm.into()
            {
                table.set_algorithm(table_time, table.algorithm, spec.meter);
            }
        }
    }

    /// Applies the local configuration to the owner tables, and drops the tables, keys and
    /// reporters that are no longer needed. The levels of a limit that was not configured here
    /// before are copied to its local table.
    pub(in crate::limits::sync) fn sweep(&mut self, now: Instant, levels: &dyn LevelSink) {
        let (table_time, node_count) = (self.table_time(now), self.owners.members().len());
        let (mut newly_configured, mut foreign) = (Vec::new(), ForeignLimits::default());
        self.tables.retain(|limit, table| {
            match levels.limit_spec(*limit, self.started_at) {
                Some(spec) => {
                    if table.reported.take().is_some() {
                        newly_configured.push(*limit);
                    }
                    table.configure(
                        (*limit, &spec),
                        (table_time, self.started_at),
                        &mut self.former,
                    );
                }
                // The limit is not configured here, but other nodes may still have it.
                None => {
                    let reported = table.reported.get_or_insert(ReportedSpec {
                        last_report: now,
                        last_matching_report: now,
                    });
                    if reported.is_silent(now) && table.keys.counts().0 == 0 {
                        return false;
                    }
                    foreign.add(table);
                }
            }
            if table.keys.take_has_evicted() {
                levels.report_full_table(now, *limit);
            }
            table.keys.sweep(table_time, &table.meter, node_count);
            true
        });
        self.foreign = foreign;
        self.drop_oldest_foreign_tables(now);

        let in_use = self.tables.values().flat_map(|table| table.keys.reporters());
        self.reporters.release_idle(now, in_use);
        newly_configured
            .into_iter()
            .for_each(|limit| self.copy_levels_to_local_table(now, limit, levels));
    }

    /// Drops the tables of limits that are not configured here and that peers no longer report,
    /// oldest first, until at most `MAX_SILENT_FOREIGN_LIMITS` of them remain. It does nothing
    /// before this node has loaded its limits, because all tables look foreign until then.
    fn drop_oldest_foreign_tables(&mut self, now: Instant) {
        if self.catalog.is_none() || self.foreign.limits <= MAX_SILENT_FOREIGN_LIMITS {
            return;
        }
        let silent_since = |(limit, table): (&LimitId, &LimitTable)| {
            Some((table.reported.filter(|reported| reported.is_silent(now))?.last_report, *limit))
        };
        let mut silent: Vec<_> = self.tables.iter().filter_map(silent_since).collect();
        let excess = silent.len().saturating_sub(MAX_SILENT_FOREIGN_LIMITS);
        if excess > 0 {
            let (oldest, ..) = silent.select_nth_unstable(excess);
            oldest.iter().for_each(|(_, limit)| _ = self.tables.remove(limit));
        }
    }

    /// Moves the usage stored under a limit's old ID `from` to its current ID `into`. Returns whether
    /// both limits exist.
    pub(in crate::limits::sync) fn merge_tables(
        &mut self,
        now: Instant,
        from: LimitId,
        into: LimitId,
        levels: &dyn LevelSink,
    ) -> bool {
        let Some(source) = self.tables.remove(&from) else { return false };
        self.former.set_aside(
            ReplacedTable { limit: from, meter: source.meter, origin: self.started_at },
            None,
            || source.keys.buckets(),
        );
        let Some(meter) = self.ensure_table(now, into, None, levels) else { return false };
        let table_time = self.table_time(now);
        let keys =
            source.keys.keys_in_use(table_time, &source.meter, 0..usize::MAX, Duration::ZERO);
        for copy in keys.filter_map(|key| source.keys.copy_of(table_time, &source.meter, key)) {
            self.merge_copy(now, (into, &meter), &copy, levels);
        }
        if let Some(table) = self.tables.get_mut(&into) {
            table.exact |= source.exact;
            table.resize = Resize::new(&source, &meter, table_time);
        }
        true
    }
}
