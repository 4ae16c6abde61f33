//! Permit records: holder reports, owner grants, and the loans that a key's new owner pulls.

use serde::{Deserialize, Serialize};
use tidegate_base::common::{Actor, KeyHash, LimitId};
use tidegate_limits::CapKey;

use crate::permits::{Grant, HolderReport, QueueReport, RelativeRank};

/// A holder's usage and needs for some keys of one cap.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PermitReport {
    /// The limit's ID.
    pub limit: u64,
    /// One row per key.
    pub rows: Vec<PermitReportRow>,
    /// The queue of each row. Empty if no row has a queue.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub queues: Vec<Option<QueueReport>>,
}

/// The report on one key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PermitReportRow {
    /// The key's hash.
    pub key: u64,
    /// The holder's epoch. [`HolderReport`] describes this field and the following ones.
    pub epoch: u64,
    /// Sequence number.
    pub seq: u64,
    /// Open connections.
    pub used: u32,
    /// Permits held.
    pub held: u32,
    /// Permits needed for open and waiting connections.
    pub needed: u32,
    /// Permits needed, plus spare permits.
    pub wanted: u32,
    /// The limit as configured on the holder.
    pub cap: u32,
    /// Cumulative permits accepted from this owner.
    pub taken: u32,
    /// Bit flags: 1 is `eager`, 2 is `failover`. If 4 is set, the upper five bits are
    /// `recall_number`.
    pub flags: u8,
}

/// An owner's grants for some keys of one cap.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PermitGrants {
    /// The limit's ID.
    pub limit: u64,
    /// One row per key.
    pub rows: Vec<PermitGrantRow>,
    /// The rival of each row. Empty if no row has a rival.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub rivals: Vec<Option<RelativeRank>>,
}

/// The grant for one key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PermitGrantRow {
    /// The key's hash.
    pub key: u64,
    /// The holder's epoch. [`Grant`] describes this field and the following ones.
    pub epoch: u64,
    /// Sequence number of the acknowledged report.
    pub seq: u64,
    /// Cumulative permits granted.
    pub granted: u32,
    /// Bit flags: 1 is `full`, 2 is `contended`, 4 is `recall`, whose number is in the upper five
    /// bits.
    pub flags: u8,
}

/// A request from a key's new owner for the previous owner's loans.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PullPermitRecords {
    /// The limit's ID.
    pub limit: u64,
    /// The key's hash.
    pub key: u64,
}

/// One part of the response to a pull.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PermitRecords {
    /// The limit's ID.
    pub limit: u64,
    /// The key's hash.
    pub key: u64,
    /// Zero-based index of this part.
    pub part: u16,
    /// Total number of parts.
    pub parts: u16,
    /// Holders and the permits lent to them.
    pub rows: Vec<(Actor, u32)>,
}

/// A ping from a backup that suspects its primary has failed, or the reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PermitPing {
    /// Whether this is the reply.
    pub is_reply: bool,
}

/// Notice that a member's host has closed and refused connections to the member's process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProcessExit {
    /// The process.
    pub actor: Actor,
}

/// A node's demand for some keys of one bandwidth limit.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BandwidthReport {
    /// The limit's ID.
    pub limit: u64,
    /// For each key: its hash, the cluster-wide rate, the bytes per second transferred, and whether
    /// the node needs more.
    pub rows: Vec<(u64, u64, u64, bool)>,
}

/// A node's shares of some keys of one bandwidth limit.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BandwidthShares {
    /// The limit's ID.
    pub limit: u64,
    /// For each key: its hash, and the share in bytes per second.
    pub rows: Vec<(u64, u64)>,
}

/// Maximum holders in one part of [`PermitRecords`].
pub const MAX_ROWS_PER_PART: usize = 40;

impl PermitReport {
    /// Builds the record from rows and their queues.
    pub fn new(limit: u64, rows: Vec<(PermitReportRow, Option<QueueReport>)>) -> Self {
        let (rows, queues) = split_extensions(rows);
        PermitReport { limit, rows, queues }
    }

    /// Returns the report on each key.
    pub fn reports(&self) -> impl Iterator<Item = (CapKey, HolderReport)> {
        self.rows.iter().enumerate().map(|(index, row)| {
            (cap_key(self.limit, row.key), row.report(self.queues.get(index).copied().flatten()))
        })
    }
}

impl PermitGrants {
    /// Builds the record from rows and their rivals.
    pub fn new(limit: u64, rows: Vec<(PermitGrantRow, Option<RelativeRank>)>) -> Self {
        let (rows, rivals) = split_extensions(rows);
        PermitGrants { limit, rows, rivals }
    }

    /// Returns the grant for each key.
    pub fn grants(&self) -> impl Iterator<Item = (CapKey, Grant)> {
        self.rows.iter().enumerate().map(|(index, row)| {
            (cap_key(self.limit, row.key), row.grant(self.rivals.get(index).copied().flatten()))
        })
    }
}

impl PermitReportRow {
    /// Converts a report to the wire format, except for its queue.
    pub fn new(key: KeyHash, report: &HolderReport) -> Self {
        let HolderReport { epoch, seq, used, held, needed, wanted, cap, taken, .. } = *report;
        let flags = u8::from(report.eager)
            | u8::from(report.failover) << 1
            | pack_recall(report.recall_number);
        PermitReportRow { key: key.0, epoch, seq, used, held, needed, wanted, cap, taken, flags }
    }

    fn report(&self, queue: Option<QueueReport>) -> HolderReport {
        let PermitReportRow { key: _, epoch, seq, used, held, needed, wanted, cap, taken, flags } =
            *self;
        HolderReport {
            epoch,
            seq,
            used,
            held,
            needed,
            wanted,
            cap,
            taken,
            eager: flags & 1 != 0,
            failover: flags & 2 != 0,
            recall_number: unpack_recall(flags),
            queue,
        }
    }
}

impl PermitGrantRow {
    /// Converts a grant to the wire format, except for its rival.
    pub fn new(key: KeyHash, grant: &Grant) -> Self {
        let Grant { epoch, seq, granted, full, contended, recall, rival: _ } = *grant;
        let flags = u8::from(full) | u8::from(contended) << 1 | pack_recall(recall);
        PermitGrantRow { key: key.0, epoch, seq, granted, flags }
    }

    fn grant(&self, rival: Option<RelativeRank>) -> Grant {
        let PermitGrantRow { key: _, epoch, seq, granted, flags } = *self;
        let (full, contended) = (flags & 1 != 0, flags & 2 != 0);
        Grant { epoch, seq, granted, full, contended, recall: unpack_recall(flags), rival }
    }
}

/// Builds a key from the limit ID and key hash used on the wire.
pub fn cap_key(limit: u64, key: u64) -> CapKey {
    CapKey { limit: LimitId(limit), key: KeyHash(key) }
}

fn pack_recall(number: Option<u8>) -> u8 {
    number.map_or(0, |number| 4 | number << 3)
}

fn unpack_recall(flags: u8) -> Option<u8> {
    (flags & 4 != 0).then_some(flags >> 3)
}

/// Moves the rows' optional parts to a second list, because a released row cannot grow.
fn split_extensions<R, E>(rows: Vec<(R, Option<E>)>) -> (Vec<R>, Vec<Option<E>>) {
    let (rows, mut extensions): (Vec<_>, Vec<_>) = rows.into_iter().unzip();
    if extensions.iter().all(Option::is_none) {
        extensions.clear();
    }
    (rows, extensions)
}

#[cfg(test)]
mod tests {
    use tidegate_base::common::{BootId, NodeId};

    use super::*;
    use crate::wire::MAX_PAYLOAD;
    use crate::wire::records::{Record, decode_records};

    fn sample_records() -> Vec<Record> {
        let actor = Actor { node: NodeId(7), boot: BootId::new(8) };
        vec![
            Record::PullPermitRecords(PullPermitRecords { limit: 1, key: 9 }),
            Record::PermitRecords(PermitRecords {
                limit: 1,
                key: 9,
                part: 0,
                parts: 1,
                rows: vec![(actor, 2)],
            }),
            Record::PermitPing(PermitPing { is_reply: true }),
            Record::BandwidthReport(BandwidthReport { limit: 1, rows: vec![(9, 1000, 300, true)] }),
            Record::BandwidthShares(BandwidthShares { limit: 1, rows: vec![(9, 500)] }),
        ]
    }

    #[test]
    fn permit_records_round_trip() {
        let payload: Vec<u8> = sample_records().iter().flat_map(Record::to_bytes).collect();
        assert_eq!(decode_records(&payload), Ok(sample_records()));
    }

    const RANK: RelativeRank = RelativeRank { class: 2, age_ms: 70_000 };
    const QUEUE: QueueReport = QueueReport { best: RANK, has_requests: true };
    const RECALLS: [Option<u8>; 3] = [None, Some(0), Some(31)];

    #[test]
    fn reports_round_trip() {
        let reports = (0..24).map(|n| HolderReport {
            epoch: 3,
            seq: 300,
            used: 1,
            held: 2,
            needed: 6,
            wanted: 7,
            cap: 100,
            taken: 5,
            eager: n & 1 != 0,
            failover: n & 2 != 0,
            queue: (n & 4 != 0).then_some(QUEUE),
            recall_number: RECALLS[n / 8],
        });
        let rows =
            reports.clone().map(|report| (PermitReportRow::new(KeyHash(9), &report), report.queue));
        let record = PermitReport::new(1, rows.collect());
        assert!(record.reports().eq(reports.map(|report| (cap_key(1, 9), report))));
        let record = Record::PermitReport(record);
        assert_eq!(decode_records(&record.to_bytes()), Ok(vec![record]));
    }

    #[test]
    fn grants_round_trip() {
        let grants = (0..24).map(|n| Grant {
            epoch: 3,
            seq: 300,
            granted: 6,
            full: n & 1 != 0,
            contended: n & 2 != 0,
            rival: (n & 4 != 0).then_some(RANK),
            recall: RECALLS[n / 8],
        });
        let rows =
            grants.clone().map(|grant| (PermitGrantRow::new(KeyHash(9), &grant), grant.rival));
        let record = PermitGrants::new(1, rows.collect());
        assert!(record.grants().eq(grants.map(|grant| (cap_key(1, 9), grant))));
        let record = Record::PermitGrants(record);
        assert_eq!(decode_records(&record.to_bytes()), Ok(vec![record]));
    }

    /// Rows with tiny values expand the most when decoded. A full datagram of them must stay within
    /// the decoder's memory limit.
    #[test]
    fn datagram_full_of_minimal_rows_fits_decode_limit() {
        let report = PermitReportRow::new(KeyHash(1), &HolderReport::default());
        let report = PermitReport::new(1, vec![(report, Some(QUEUE)); MAX_PAYLOAD / 10]);
        let grant = PermitGrantRow::new(KeyHash(1), &Grant::default());
        let grants = PermitGrants::new(1, vec![(grant, Some(RANK)); MAX_PAYLOAD / 5]);
        for record in [Record::PermitReport(report), Record::PermitGrants(grants)] {
            assert_eq!(decode_records(&record.to_bytes()), Ok(vec![record]));
        }
    }
}
