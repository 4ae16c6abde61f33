//! Correctly encrypted records that no TLS library would send, but that any client with the session
//! keys can.

use std::sync::Arc;

use aws_lc_rs::aead::{AES_128_GCM, AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use rustls::ConnectionTrafficSecrets;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::{SERVER_NAME, start_terminating_proxy};
use crate::support::TEST_TIMEOUT;
use crate::support::backend::Backend;
use crate::support::proxy::Proxy;
use crate::support::tls::{TLS13, TestCa, connect};

const ALERT: u8 = 21;
const HANDSHAKE: u8 = 22;
const DATA: u8 = 23;

/// A record's content type, content and padding length.
type RecordSpec<'a> = (u8, &'a [u8], usize);

/// A TLS 1.3 client that encrypts arbitrary records.
struct Forger {
    stream: TcpStream,
    key: LessSafeKey,
    iv: [u8; 12],
    sequence: u64,
}

impl Forger {
    /// Completes a TLS 1.3 handshake, and extracts the client's key so that tests can craft records.
    async fn connect(proxy: &Proxy, ca: &TestCa) -> Forger {
        let mut config = ca.client_config(TLS13, None);
        config.enable_secret_extraction = true;
        let client = connect(&Arc::new(config), proxy.address, SERVER_NAME).await.unwrap();
        let (stream, conn) = client.into_inner();
        let (sequence, secrets) = conn.dangerous_extract_secrets().unwrap().tx;
        let (algorithm, key, iv) = match &secrets {
            ConnectionTrafficSecrets::Aes128Gcm { key, iv } => (&AES_128_GCM, key, iv),
            ConnectionTrafficSecrets::Aes256Gcm { key, iv } => (&AES_256_GCM, key, iv),
            _ => panic!("unexpected cipher suite"),
        };
        let key = LessSafeKey::new(UnboundKey::new(algorithm, key.as_ref()).unwrap());
        Forger { stream, key, iv: iv.as_ref().try_into().unwrap(), sequence }
    }

    /// Builds the next encrypted TLS 1.3 record, with content type `kind` and `padding` zero bytes.
    fn encrypt_record(&mut self, kind: u8, content: &[u8], padding: usize) -> Vec<u8> {
        let mut inner = [content, &[kind], &vec![0; padding]].concat();
        let length = (inner.len() + 16) as u16;
        let [high, low] = length.to_be_bytes();
        let header = [DATA, 3, 3, high, low];
        let mut nonce = self.iv;
        for (nonce_byte, byte) in nonce[4..].iter_mut().zip(self.sequence.to_be_bytes()) {
            *nonce_byte ^= byte;
        }
        self.sequence += 1;
        let nonce = Nonce::assume_unique_for_key(nonce);
        self.key.seal_in_place_append_tag(nonce, Aad::from(header), &mut inner).unwrap();
        [&header[..], &inner].concat()
    }

    /// Waits for the backend's greeting, which is recognized as a record with four bytes of plaintext.
    async fn wait_for_greeting(&mut self) {
        let reading = async {
            loop {
                let mut header = [0; 5];
                self.stream.read_exact(&mut header).await.unwrap();
                let mut rest = vec![0; u16::from_be_bytes([header[3], header[4]]).into()];
                self.stream.read_exact(&mut rest).await.unwrap();
                // Plaintext, content type and authentication tag. Tickets are longer.
                if rest.len() == 4 + 1 + 16 {
                    return;
                }
            }
        };
        timeout(TEST_TIMEOUT, reading).await.expect("no greeting received");
    }

    /// Waits for the connection to close, cleanly or not.
    async fn wait_for_close(&mut self) {
        let drain = async { while let Ok(1..) = self.stream.read(&mut [0; 4096]).await {} };
        timeout(TEST_TIMEOUT, drain).await.expect("the connection did not close");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn empty_oversized_or_unexpected_records_close_connection() {
    let (ca, backend) = (TestCa::new(), Backend::greeting("word").await);
    let (proxy, _) = start_terminating_proxy(&backend, &ca).await;
    let mut expected_count = 0;
    let too_long = vec![1; (1 << 14) + 1];
    // The start of a 16 MiB message, and of a message within the size limit.
    let (huge, long) = ([24, 0xff, 0xff, 0xff].as_slice(), [24, 0, 0xff, 0xff].as_slice());
    let cases: [(&[RecordSpec<'_>], usize); 7] = [
        (&[(DATA, b"", 0)], 10_000),
        (&[(DATA, b"", 1000)], 10_000),
        (&[(DATA, &too_long[..], 0)], 1),
        (&[(HANDSHAKE, huge, 0), (HANDSHAKE, &[0; 1000], 0)], 200),
        (&[(HANDSHAKE, long, 0), (HANDSHAKE, &[0; 1000], 0)], 200),
        // A ClientHello after the handshake, which TLS 1.3 forbids.
        (&[(HANDSHAKE, &[1, 0, 0, 1, 0], 0)], 1),
        (&[(ALERT, &[2, 80], 0)], 1),
    ];
    for (records, max_records) in cases {
        let mut forger = Forger::connect(&proxy, &ca).await;
        // Wait until the server has also finished the handshake.
        forger.wait_for_greeting().await;
        for i in 0..max_records {
            let (kind, content, padding) = records[i.min(records.len() - 1)];
            let record = forger.encrypt_record(kind, content, padding);
            if forger.stream.write_all(&record).await.is_err() {
                break;
            }
        }
        forger.wait_for_close().await;
        expected_count += 1;
        proxy.wait_for_outcome("client_tls_broken", expected_count).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn record_padding_is_not_counted_as_data() {
    let (ca, backend) = (TestCa::new(), Backend::echo().await);
    let (proxy, _) = start_terminating_proxy(&backend, &ca).await;
    let mut forger = Forger::connect(&proxy, &ca).await;
    for _ in 0..100 {
        let record =
            [forger.encrypt_record(DATA, b"", 500), forger.encrypt_record(DATA, b"x", 16_000)]
                .concat();
        forger.stream.write_all(&record).await.unwrap();
    }
    let close_notify = forger.encrypt_record(ALERT, &[1, 0], 0);
    forger.stream.write_all(&close_notify).await.unwrap();
    forger.wait_for_close().await;
    proxy.wait_for_outcome("ok", 1).await;
    assert_eq!((proxy.counts().bytes_up, proxy.counts().bytes_down), (100, 100));
}

/// The client sends a TLS KeyUpdate in fragments. Data from the backend must keep reaching the
/// client between the fragments.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn backend_data_flows_during_partial_client_message() {
    let ca = TestCa::new();
    let (sender, receiver) = mpsc::channel::<()>(1);
    let receiver = Arc::new(tokio::sync::Mutex::new(receiver));
    let backend = Backend::start(move |mut stream| {
        let receiver = Arc::clone(&receiver);
        async move {
            while receiver.lock().await.recv().await.is_some() {
                stream.write_all(b"word").await.unwrap();
            }
        }
    })
    .await;
    let (proxy, _) = start_terminating_proxy(&backend, &ca).await;
    let mut forger = Forger::connect(&proxy, &ca).await;
    sender.send(()).await.unwrap();
    forger.wait_for_greeting().await;
    // A KeyUpdate split across records, followed by a partial record.
    for chunk in [&[24, 0][..], &[0], &[1, 0]] {
        let record = forger.encrypt_record(HANDSHAKE, chunk, 0);
        let (first, second) = record.split_at(9);
        forger.stream.write_all(first).await.unwrap();
        tokio::time::sleep(std::time::Duration::from_millis(20)).await;
        sender.send(()).await.unwrap();
        forger.wait_for_greeting().await;
        forger.stream.write_all(second).await.unwrap();
        tokio::time::sleep(std::time::Duration::from_millis(20)).await;
        sender.send(()).await.unwrap();
        forger.wait_for_greeting().await;
    }
    assert_eq!(proxy.workers.live(), 1);
    drop(sender);
    forger.wait_for_close().await;
    drop(forger);
    proxy.wait_for_outcome("ok", 1).await;
    assert_eq!(proxy.counts().bytes_down, 28);
}
