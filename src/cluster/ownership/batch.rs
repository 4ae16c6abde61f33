//! Messages about permits and bandwidth on their way out, collected for each peer and packed into
//! as few datagrams as hold them.

use std::collections::BTreeMap;

use crate::base::Actor;
use crate::cluster::permits::{Grant, HolderReport};
use crate::cluster::wire::MAX_PAYLOAD;
use crate::cluster::wire::encoding::encode;
use crate::cluster::wire::permits::{
    BandwidthReport, PermitGrantRow, PermitGrants, PermitReport, PermitReportRow,
};
use crate::cluster::wire::records::Record;
use crate::traffic::{BandwidthDemand, CapKey};

/// Messages that wait for the next round, by recipient.
#[derive(Default)]
pub(in crate::cluster) struct Outbox(BTreeMap<Actor, Messages>);

/// Messages for one peer.
#[derive(Default)]
pub(in crate::cluster) struct Messages {
    reports: Vec<(CapKey, HolderReport)>,
    grants: Vec<(CapKey, Grant)>,
    demands: Vec<BandwidthDemand>,
    records: Vec<Record>,
}

impl Outbox {
    pub(in crate::cluster) fn push_report(&mut self, to: Actor, key: CapKey, report: HolderReport) {
        self.0.entry(to).or_default().reports.push((key, report));
    }

    pub(in crate::cluster) fn push_grant(&mut self, to: Actor, key: CapKey, grant: Grant) {
        self.0.entry(to).or_default().grants.push((key, grant));
    }

    pub(in crate::cluster) fn push_demand(&mut self, to: Actor, demand: BandwidthDemand) {
        self.0.entry(to).or_default().demands.push(demand);
    }

    pub(in crate::cluster) fn push_record(&mut self, to: Actor, record: Record) {
        self.0.entry(to).or_default().records.push(record);
    }

    /// Empties the outbox.
    pub(in crate::cluster) fn take(&mut self) -> impl Iterator<Item = (Actor, Messages)> + use<> {
        std::mem::take(&mut self.0).into_iter()
    }
}

impl Messages {
    /// The messages in as few payloads as hold them.
    pub(in crate::cluster) fn payloads(self) -> Vec<Vec<u8>> {
        let mut packer = Packer::default();
        let mut reports: BTreeMap<u64, Vec<PermitReportRow>> = BTreeMap::new();
        for (key, report) in &self.reports {
            reports.entry(key.limit.0).or_default().push(PermitReportRow::new(key.key, report));
        }
        for (limit, rows) in reports {
            packer.add_rows(&rows, |rows| Record::PermitReport(PermitReport { limit, rows }));
        }
        let mut grants: BTreeMap<u64, Vec<PermitGrantRow>> = BTreeMap::new();
        for (key, grant) in &self.grants {
            grants.entry(key.limit.0).or_default().push(PermitGrantRow::new(key.key, grant));
        }
        for (limit, rows) in grants {
            packer.add_rows(&rows, |rows| Record::PermitGrants(PermitGrants { limit, rows }));
        }
        let mut demands: BTreeMap<u64, Vec<(u64, u64, u64, bool)>> = BTreeMap::new();
        for BandwidthDemand { key, rate, moved, hungry } in self.demands {
            demands.entry(key.limit.0).or_default().push((key.key.0, rate, moved, hungry));
        }
        for (limit, rows) in demands {
            packer.add_rows(&rows, |rows| Record::BandwidthReport(BandwidthReport { limit, rows }));
        }
        for record in self.records {
            packer.add(&record.bytes());
        }
        packer.finish()
    }
}

/// Packs records into payloads.
#[derive(Default)]
struct Packer {
    /// The payload that is being filled.
    payload: Vec<u8>,
    full: Vec<Vec<u8>>,
}

impl Packer {
    fn add(&mut self, record: &[u8]) {
        if self.payload.len() + record.len() > MAX_PAYLOAD {
            self.full.push(std::mem::take(&mut self.payload));
        }
        self.payload.extend_from_slice(record);
    }

    /// Adds `rows` in records that are as long as fits.
    fn add_rows<T: Copy + serde::Serialize>(
        &mut self,
        rows: &[T],
        record: impl Fn(Vec<T>) -> Record,
    ) {
        /// A record's head: type, length, the cap, the number of rows.
        const HEAD: usize = 3 + 9 + 3;
        let (mut bytes, mut part) = (HEAD, Vec::new());
        for row in rows {
            let mut encoded = Vec::with_capacity(64);
            encode(row, &mut encoded);
            if self.payload.len() + bytes + encoded.len() > MAX_PAYLOAD {
                if !part.is_empty() {
                    let whole = record(std::mem::take(&mut part)).bytes();
                    self.payload.extend_from_slice(&whole);
                }
                self.full.push(std::mem::take(&mut self.payload));
                bytes = HEAD;
            }
            bytes += encoded.len();
            part.push(*row);
        }
        if !part.is_empty() {
            self.add(&record(part).bytes());
        }
    }

    fn finish(mut self) -> Vec<Vec<u8>> {
        self.full.extend(Some(self.payload).filter(|last| !last.is_empty()));
        self.full
    }
}
