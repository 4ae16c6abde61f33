//! Permit and bandwidth messages for one peer, packed into as few datagrams as possible.

use std::collections::BTreeMap;

use tidegate_limits::{BandwidthDemand, CapKey};

use crate::permits::{Grant, HolderReport, QueueReport, RelativeRank};
use crate::wire::encoding::encode;
use crate::wire::permits::{
    BandwidthReport, PermitGrantRow, PermitGrants, PermitReport, PermitReportRow,
};
use crate::wire::records::Record;

/// Messages for one peer. Rows are grouped by limit ID, because a record covers one limit.
#[derive(Default)]
pub(crate) struct Batch {
    reports: BTreeMap<u64, Vec<(PermitReportRow, Option<QueueReport>)>>,
    grants: BTreeMap<u64, Vec<(PermitGrantRow, Option<RelativeRank>)>>,
    demands: BTreeMap<u64, Vec<(u64, u64, u64, bool)>>,
    records: Vec<Record>,
}

impl Batch {
    pub(crate) fn push_report(&mut self, key: CapKey, report: &HolderReport) {
        let row = PermitReportRow::new(key.key, report);
        self.reports.entry(key.limit.0).or_default().push((row, report.queue));
    }

    pub(crate) fn push_grant(&mut self, key: CapKey, grant: &Grant) {
        let row = PermitGrantRow::new(key.key, grant);
        self.grants.entry(key.limit.0).or_default().push((row, grant.rival));
    }

    pub(crate) fn push_demand(&mut self, demand: BandwidthDemand) {
        let BandwidthDemand { key, rate, moved: throughput, hungry: wants_more } = demand;
        self.demands
            .entry(key.limit.0)
            .or_default()
            .push((key.key.0, rate, throughput, wants_more));
    }

    pub(crate) fn push(&mut self, record: Record) {
        self.records.push(record);
    }

    /// Encodes all queued messages, and packs them into payloads of up to `max_size` bytes.
    pub(crate) fn into_payloads(self, max_size: usize) -> Vec<Vec<u8>> {
        let mut packer = Packer { max_size, ..Packer::default() };
        for (limit, rows) in self.reports {
            packer.add_rows(&rows, |rows| Record::PermitReport(PermitReport::new(limit, rows)));
        }
        for (limit, rows) in self.grants {
            packer.add_rows(&rows, |rows| Record::PermitGrants(PermitGrants::new(limit, rows)));
        }
        for (limit, rows) in self.demands {
            packer.add_rows(&rows, |rows| Record::BandwidthReport(BandwidthReport { limit, rows }));
        }
        for record in self.records {
            packer.add(&record.to_bytes());
        }
        packer.finish()
    }
}

/// Packs records into payloads.
#[derive(Default)]
struct Packer {
    max_size: usize,
    /// The payload that is being filled.
    payload: Vec<u8>,
    completed: Vec<Vec<u8>>,
}

impl Packer {
    fn add(&mut self, record: &[u8]) {
        if self.payload.len() + record.len() > self.max_size {
            self.completed.push(std::mem::take(&mut self.payload));
        }
        self.payload.extend_from_slice(record);
    }

    /// Splits `rows` into records, so that each record fills the space left in the current payload.
    fn add_rows<T: Copy + serde::Serialize>(
        &mut self,
        rows: &[T],
        make_record: impl Fn(Vec<T>) -> Record,
    ) {
        /// Maximum record overhead: type and length, limit ID, and the lengths of two lists.
        const MAX_HEADER_SIZE: usize = 3 + 9 + 2 * 3;
        let (mut record_size, mut record_rows) = (MAX_HEADER_SIZE, Vec::new());
        for row in rows {
            let mut encoded = Vec::with_capacity(64);
            encode(row, &mut encoded);
            if self.payload.len() + record_size + encoded.len() > self.max_size {
                if !record_rows.is_empty() {
                    let encoded = make_record(std::mem::take(&mut record_rows)).to_bytes();
                    self.payload.extend_from_slice(&encoded);
                }
                self.completed.push(std::mem::take(&mut self.payload));
                record_size = MAX_HEADER_SIZE;
            }
            record_size += encoded.len();
            record_rows.push(*row);
        }
        if !record_rows.is_empty() {
            self.add(&make_record(record_rows).to_bytes());
        }
    }

    fn finish(mut self) -> Vec<Vec<u8>> {
        self.completed.extend(Some(self.payload).filter(|last| !last.is_empty()));
        self.completed
    }
}
