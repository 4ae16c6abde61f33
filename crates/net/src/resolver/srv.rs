//! SRV lookups (RFC 2782).
//!
//! They always use TCP. Some servers, such as Consul, fit a UDP response into one datagram by
//! omitting records, and do not set the truncation flag.

use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use hickory_resolver::proto::op::{Message, MessageType, OpCode, Query, ResponseCode};
use hickory_resolver::proto::rr::{Name, RData, RecordType};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::ResolveError;
use super::answer::sort_and_dedup;
use super::lame::mark_lame_as_refused;
use super::search::{QueryFailure, Search};
use super::settings::Settings;

/// Maximum number of records of one name.
const MAX_RECORDS: usize = 1024;

/// One SRV record. Records sort by priority, and then by target.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SrvRecord {
    /// Lower values are preferred.
    pub priority: u16,
    /// The fully qualified host name.
    pub target: Arc<str>,
    /// The port of the service on the target.
    pub port: u16,
    /// The relative share among records of the same priority.
    pub weight: u16,
    /// The target's addresses, sorted. Empty if the response did not include them.
    pub addresses: Vec<IpAddr>,
}

/// The SRV records of a name.
#[derive(Debug, PartialEq, Eq)]
pub struct SrvAnswer {
    /// Sorted, because servers shuffle them. Empty if the service is declared unavailable.
    pub records: Vec<SrvRecord>,
    /// The lowest TTL of the records and addresses.
    pub valid_for: Duration,
    /// The name that has the records, including its search domain.
    pub owner: String,
}

/// An SRV lookup that found no records.
#[derive(Debug)]
pub struct SrvError {
    /// Describes the cause.
    pub message: String,
    /// The name servers deny that the records exist, as opposed to failing.
    pub is_denied: bool,
}

impl SrvError {
    /// A failure that does not show whether the records exist.
    pub fn failed(message: String) -> Self {
        SrvError { message, is_denied: false }
    }
}

/// Looks up `name` in each search domain until one has records. Addresses that `is_usable` rejects
/// are left out. If the `owner` of the previous records is known, only its absence is a denial.
/// Otherwise, as after an upgrade, every possible owner must be absent.
pub(super) async fn lookup(
    settings: &Settings,
    name: &str,
    owner: Option<&str>,
    is_usable: impl Fn(IpAddr) -> bool,
) -> Result<SrvAnswer, SrvError> {
    let describe = |error| ResolveError::Failed { name: name.into(), error }.to_string();
    // The search domains may have changed since the last lookup.
    let owner =
        settings.candidate_names(name).into_iter().find(|name| Some(&*name.to_ascii()) == owner);
    let mut search = Search::new(settings, name);
    let (mut has_denial, mut has_outage) = (false, false);
    while let Some(candidate) = search.next_name() {
        let is_relevant = owner.as_ref().is_none_or(|owner| *owner == candidate);
        match query_servers(settings, &candidate).await {
            Ok((response, is_reliable)) => {
                let answer = read_answer(&candidate, &response, &is_usable);
                if let Some(answer) = answer.map_err(|error| SrvError::failed(describe(error)))? {
                    return Ok(answer);
                }
                has_denial |= is_relevant;
                has_outage |= is_relevant && !is_reliable;
            }
            Err(failure) => {
                // A name without a domain, such as `_web._tcp`, is outside every zone, so servers
                // refuse it. Any other name may be the owner.
                let is_expected = failure.code == Some(ResponseCode::Refused)
                    && candidate.iter().all(|label| label.starts_with(b"_"));
                has_outage |= is_relevant && !is_expected;
                search.record_failure(&candidate, failure);
            }
        }
    }
    let is_denied = has_denial && !has_outage;
    let message = match search.into_failure().map(|failure| failure.message) {
        Some(error) if !is_denied => describe(error),
        _ => describe("it has no SRV record".to_owned()),
    };
    Err(SrvError { message, is_denied })
}

/// Returns the first conclusive response of the name servers, which are queried in order, and whether
/// a denial in it is reliable. A fallback server is often a public resolver that does not know internal
/// names, so it must be authoritative.
async fn query_servers(settings: &Settings, name: &Name) -> Result<(Message, bool), QueryFailure> {
    let (mut errors, mut code) = (Vec::new(), None);
    for index in settings.query_order(rand::random::<u16>().into()) {
        let server = settings.servers[index];
        let error = match tokio::time::timeout(settings.timeout, exchange(server, name)).await {
            Ok(Ok(response)) => match inconclusive_reason(&response) {
                None => {
                    let is_reliable = errors.is_empty() || response.metadata.authoritative;
                    return Ok((response, is_reliable));
                }
                Some(reason) => {
                    code = Some(response.metadata.response_code);
                    reason
                }
            },
            Ok(Err(error)) => error.to_string(),
            Err(_) => "timed out".to_owned(),
        };
        // Record only the first error from each server.
        if errors.len() < settings.servers.len() {
            errors.push(format!("{server} (TCP): {error}"));
        }
    }
    Err(QueryFailure { message: errors.join("; "), code, is_docker_down: false })
}

/// Sends one query on a new connection (RFC 7766). The resolver library is bypassed because it
/// treats SRV targets as aliases, and then misses the records behind a CNAME.
async fn exchange(server: SocketAddr, name: &Name) -> io::Result<Message> {
    let mut query = Message::new(rand::random(), MessageType::Query, OpCode::Query);
    query.metadata.recursion_desired = true;
    query.add_query(Query::query(name.clone(), RecordType::SRV));
    let bytes = query.to_vec().map_err(io::Error::other)?;
    let length = u16::try_from(bytes.len()).map_err(io::Error::other)?;
    let mut stream = TcpStream::connect(server).await?;
    stream.write_all(&[&length.to_be_bytes()[..], &bytes[..]].concat()).await?;
    let mut bytes = vec![0; usize::from(stream.read_u16().await?)];
    stream.read_exact(&mut bytes).await?;
    mark_lame_as_refused(&mut bytes);
    let response = Message::from_vec(&bytes).map_err(io::Error::other)?;
    if response.metadata.id == query.metadata.id {
        Ok(response)
    } else {
        Err(io::Error::other("the response belongs to another query"))
    }
}

/// Why the next server must be tried, or `None` if `response` has the records or denies them.
fn inconclusive_reason(response: &Message) -> Option<String> {
    match response.metadata.response_code {
        ResponseCode::NoError if response.metadata.truncation => {
            Some("the response is truncated".to_owned())
        }
        ResponseCode::NoError | ResponseCode::NXDomain => None,
        code => Some(code.to_string()),
    }
}

/// Extracts the records with the addresses from the additional section. Returns `None` if the
/// response has no SRV record.
fn read_answer(
    owner: &Name,
    response: &Message,
    is_usable: impl Fn(IpAddr) -> bool,
) -> Result<Option<SrvAnswer>, String> {
    let services = response.answers.iter().filter_map(|record| match &record.data {
        RData::SRV(srv) => Some(srv),
        _ => None,
    });
    match services.clone().count() {
        0 => return Ok(None),
        1..=MAX_RECORDS => {}
        count => return Err(format!("it has {count} SRV records; the limit is {MAX_RECORDS}")),
    }
    let mut ttl = response.answers.iter().map(|record| record.ttl).min().unwrap_or(0);
    let mut addresses: HashMap<Name, Vec<IpAddr>> = HashMap::new();
    for record in &response.additionals {
        if let Some(ip) = record.data.ip_addr().filter(|ip| is_usable(*ip)) {
            addresses.entry(record.name.to_lowercase()).or_default().push(ip);
            ttl = ttl.min(record.ttl);
        }
    }
    let mut records = Vec::new();
    // The target `.` means that the service is not available.
    for srv in services.filter(|srv| !srv.target.is_root() && srv.port != 0) {
        let target = srv.target.to_lowercase();
        records.push(SrvRecord {
            priority: srv.priority,
            target: target.to_ascii().into(),
            port: srv.port,
            weight: srv.weight,
            addresses: sort_and_dedup(addresses.get(&target).cloned().unwrap_or_default()),
        });
    }
    records.sort_unstable();
    Ok(Some(SrvAnswer {
        records,
        valid_for: Duration::from_secs(ttl.into()),
        owner: owner.to_ascii(),
    }))
}

#[cfg(test)]
mod tests {
    use hickory_resolver::proto::rr::Record;
    use hickory_resolver::proto::rr::rdata::SRV;

    use super::*;

    fn name(text: &str) -> Name {
        Name::from_ascii(text).unwrap()
    }

    fn response(records: &[(u16, u16, &str)]) -> Message {
        let mut response = Message::new(1, MessageType::Response, OpCode::Query);
        for &(priority, port, target) in records {
            let data = RData::SRV(SRV::new(priority, 1, port, name(target)));
            response.add_answer(Record::from_rdata(name("_web._tcp.test."), 30, data));
        }
        response
    }

    #[test]
    fn records_are_sorted_and_get_their_usable_addresses() {
        let mut response = response(&[(20, 82, "b.test."), (10, 81, "A.test."), (5, 0, "c.test.")]);
        for ip in ["10.0.0.1", "fd00::1"] {
            let data = RData::from(ip.parse::<IpAddr>().unwrap());
            response.additionals.push(Record::from_rdata(name("a.TEST."), 5, data));
        }
        let answer = read_answer(&Name::root(), &response, |ip| ip.is_ipv4()).unwrap().unwrap();
        let describe = |r: &SrvRecord| format!("{}:{} {:?}", r.target, r.port, r.addresses);
        let records: Vec<_> = answer.records.iter().map(describe).collect();
        assert_eq!(records, ["a.test.:81 [10.0.0.1]", "b.test.:82 []"]);
        assert_eq!(answer.valid_for, Duration::from_secs(5));
    }

    #[test]
    fn an_unavailable_service_differs_from_a_missing_name() {
        let read = |records: &[_]| read_answer(&Name::root(), &response(records), |_| true);
        assert_eq!(read(&[]), Ok(None));
        assert_eq!(read(&[(0, 1, ".")]).unwrap().unwrap().records, []);
    }

    #[test]
    fn incomplete_and_oversized_lists_are_failures() {
        let oversized = response(&[(0, 80, "a.test."); MAX_RECORDS + 1]);
        assert!(
            read_answer(&Name::root(), &oversized, |_| true)
                .unwrap_err()
                .contains("the limit is 1024")
        );
        let mut truncated = response(&[(0, 80, "a.test.")]);
        assert_eq!(inconclusive_reason(&truncated), None);
        truncated.metadata.truncation = true;
        assert!(inconclusive_reason(&truncated).is_some());
    }
}
