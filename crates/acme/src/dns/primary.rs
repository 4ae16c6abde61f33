//! Queries and signed updates over a TCP connection to the zone's primary server.

use std::io;
use std::time::Duration;

use hickory_proto::op::{Message, MessageType, OpCode, Query, ResponseCode};
use hickory_proto::rr::rdata::tsig::{self, TsigError};
use hickory_proto::rr::{Name, Record, RecordType, TSigner};
use tidegate_base::common::{Endpoint, time};
use tidegate_http::client::Connector;
use tidegate_net::Resolver;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::plan::{TsigAlgorithm, UpdateServer};

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
/// The permitted clock difference in seconds, as RFC 8945 recommends.
const FUDGE: u16 = 300;

/// A connection to the configured DNS server.
pub(super) struct Primary<'a> {
    plan: &'a UpdateServer,
    resolver: &'a Resolver,
    stream: TcpStream,
    /// Why the server has rejected a signed query.
    pub(super) key_error: Option<String>,
}

impl<'a> Primary<'a> {
    pub(super) async fn connect(
        plan: &'a UpdateServer,
        resolver: &'a Resolver,
    ) -> Result<Self, String> {
        Ok(Primary { plan, resolver, stream: open_stream(plan, resolver).await?, key_error: None })
    }

    pub(super) fn server(&self) -> &Endpoint {
        &self.plan.server
    }

    /// Sends a query without recursion. It is signed, because the key may select the view that the
    /// update will change. A server that accepts the key only for updates gets unsigned queries.
    pub(super) async fn query(&mut self, name: &Name, kind: RecordType) -> Result<Message, String> {
        let mut request = Message::new(rand::random(), MessageType::Query, OpCode::Query);
        request.add_query(Query::query(name.clone(), kind));
        if self.key_error.is_none() {
            let mut signed = request.clone();
            signed
                .finalize(&signer(self.plan)?, time::unix_ms() / 1000)
                .map_err(|error| format!("cannot sign the DNS query: {error}"))?;
            let (response, _) = self.exchange(&signed).await?;
            let is_accepted = match response.metadata.response_code {
                ResponseCode::NoError | ResponseCode::NXDomain => true,
                ResponseCode::NotAuth => false,
                _ => response.signature().is_some(),
            };
            if is_accepted {
                return Ok(response);
            }
            self.key_error = rejection(&response, &self.plan.key_name);
        }
        Ok(self.exchange(&request).await?.0)
    }

    /// Applies one change to `zone`, and verifies the signature of the confirmation.
    pub(super) async fn update(&mut self, zone: Name, change: Record) -> Result<(), String> {
        let (plan, owner) = (self.plan, change.name.clone());
        let mut request = Message::new(rand::random(), MessageType::Query, OpCode::Update);
        request.add_query(Query::query(zone.clone(), RecordType::SOA)).add_authority(change);
        let verifier = request
            .finalize(&signer(plan)?, time::unix_ms() / 1000)
            .map_err(|error| format!("cannot sign the DNS update: {error}"))?;
        let (response, bytes) = self.exchange(&request).await?;
        let server = &plan.server;
        if let Some(reason) = rejection(&response, &plan.key_name) {
            return Err(format!(
                "{server} rejected the update of {owner} in zone {zone}: {reason}"
            ));
        }
        // The library subtracts the fudge from the time without checking for overflow.
        let is_signed = response.signature().is_some_and(|s| s.data.time >= s.data.fudge.into());
        if !is_signed || verifier.is_none_or(|mut verifier| verifier.verify(&bytes).is_err()) {
            return Err(format!("the response from {server} has no valid TSIG signature"));
        }
        Ok(())
    }

    /// Returns the response, both parsed and as received.
    async fn exchange(&mut self, request: &Message) -> Result<(Message, Vec<u8>), String> {
        let server = &self.plan.server;
        let bytes = request.to_vec().map_err(|e| format!("cannot encode the DNS request: {e}"))?;
        let mut result = round_trip(&mut self.stream, &bytes).await;
        // Some servers close the connection after each response.
        if result.as_ref().is_err_and(|error| error.kind() != io::ErrorKind::TimedOut) {
            self.stream = open_stream(self.plan, self.resolver).await?;
            result = round_trip(&mut self.stream, &bytes).await;
        }
        let bytes = result.map_err(|error| format!("no response from {server}: {error}"))?;
        let response = Message::from_vec(&bytes)
            .map_err(|error| format!("invalid DNS response from {server}: {error}"))?;
        let header = &response.metadata;
        if header.id != request.metadata.id || header.message_type != MessageType::Response {
            return Err(format!("the DNS response from {server} does not match the request"));
        }
        Ok((response, bytes))
    }
}

async fn round_trip(stream: &mut TcpStream, request: &[u8]) -> io::Result<Vec<u8>> {
    let length = u16::try_from(request.len()).map_err(io::Error::other)?;
    let exchange = async {
        stream.write_all(&[&length.to_be_bytes(), request].concat()).await?;
        let mut response = vec![0; stream.read_u16().await?.into()];
        stream.read_exact(&mut response).await?;
        Ok::<_, io::Error>(response)
    };
    timeout(RESPONSE_TIMEOUT, exchange).await?
}

fn signer(plan: &UpdateServer) -> Result<TSigner, String> {
    let algorithm = match plan.algorithm {
        TsigAlgorithm::HmacSha256 => tsig::TsigAlgorithm::HmacSha256,
        TsigAlgorithm::HmacSha384 => tsig::TsigAlgorithm::HmacSha384,
        TsigAlgorithm::HmacSha512 => tsig::TsigAlgorithm::HmacSha512,
    };
    let name = Name::from_ascii(plan.key_name.to_ascii_lowercase())
        .map_err(|error| format!("`dns.key_name` is not a valid DNS name: {error}"))?;
    TSigner::new(plan.key.expose().to_vec(), algorithm, name, FUDGE)
        .map_err(|error| format!("cannot use the TSIG key: {error}"))
}

/// Explains why an update failed. Returns `None` if it succeeded.
fn rejection(response: &Message, key: &str) -> Option<String> {
    let tsig_error = response.signature().and_then(|signature| signature.data.error.as_ref());
    Some(match (tsig_error, response.metadata.response_code) {
        (Some(TsigError::BadSig), _) => {
            format!("BADSIG; `dns.key` differs from the server's secret for the key `{key}`")
        }
        (Some(TsigError::BadKey), _) => format!(
            "BADKEY; check `dns.key_name` and `dns.algorithm`, and that the server allows the key \
             `{key}` to update the zone"
        ),
        (Some(TsigError::BadTime), _) => {
            format!("BADTIME; the clocks of this host and the server differ by more than {FUDGE}s")
        }
        (Some(error), _) => format!("TSIG error {error:?}"),
        (None, ResponseCode::NoError) => return None,
        (None, ResponseCode::NotAuth) => format!(
            "NOTAUTH; check that the server is the zone's primary and allows updates with the key \
             `{key}`"
        ),
        (None, ResponseCode::Refused) => {
            format!("REFUSED; allow the key `{key}` to update TXT records of this name")
        }
        (None, code) => format!("{code} (response code {})", u16::from(code)),
    })
}

async fn open_stream(plan: &UpdateServer, resolver: &Resolver) -> Result<TcpStream, String> {
    let result = Connector::new(&plan.server, None).connect_tcp(resolver).await;
    result.map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use hickory_proto::rr::rdata::TXT;
    use hickory_proto::rr::{RData, TSigResponseContext};
    use tokio::net::TcpListener;

    use super::*;
    use crate::secret::Secret;

    /// Sends an update to a server that returns `code`, signed with `secret`.
    async fn update(code: ResponseCode, secret: Option<&'static [u8]>) -> Result<(), String> {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let plan = move |secret: &[u8]| UpdateServer {
            server: address.into(),
            key_name: "acme".into(),
            key: Secret::new(secret.to_vec()),
            algorithm: TsigAlgorithm::HmacSha512,
        };
        tokio::spawn(async move {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut request = vec![0; stream.read_u16().await.unwrap().into()];
            stream.read_exact(&mut request).await.unwrap();
            let request = Message::from_vec(&request).unwrap();
            let (id, tsig) = (request.metadata.id, &request.signature().unwrap().data);
            let mut response = Message::error_msg(id, OpCode::Update, code);
            if let Some(secret) = secret {
                let signer = signer(&plan(secret)).unwrap();
                let context =
                    TSigResponseContext::new(id, tsig.time, signer, tsig.mac.clone(), None);
                let signature = context.sign(&response.to_vec().unwrap()).unwrap();
                response.set_signature(signature);
            }
            let response = response.to_vec().unwrap();
            stream.write_u16(response.len() as u16).await.unwrap();
            stream.write_all(&response).await.unwrap();
        });
        let (plan, resolver) = (plan(b"secret"), Resolver::with_nameserver(address));
        let zone = Name::from_ascii("example.test.").unwrap();
        let change = Record::from_rdata(zone.clone(), 1, RData::TXT(TXT::new(vec!["a".into()])));
        Primary::connect(&plan, &resolver).await?.update(zone, change).await
    }

    #[tokio::test]
    async fn confirmation_must_be_signed_with_the_same_key() {
        assert_eq!(update(ResponseCode::NoError, Some(b"secret")).await, Ok(()));
        for secret in [None, Some(&b"other"[..])] {
            let error = update(ResponseCode::NoError, secret).await.unwrap_err();
            assert!(error.ends_with("has no valid TSIG signature"), "{error}");
        }
    }

    #[tokio::test]
    async fn rejection_names_the_response_code_and_the_key() {
        for (code, text) in [(ResponseCode::Refused, "REFUSED"), (ResponseCode::NotAuth, "NOTAUTH")]
        {
            let error = update(code, None).await.unwrap_err();
            assert!(error.contains(text) && error.contains("`acme`"), "{error}");
        }
    }
}
