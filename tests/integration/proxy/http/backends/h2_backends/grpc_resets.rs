//! Streams that a gRPC backend resets or ends with an error.

use std::time::Duration;

use tidegate_base::common::Ratio;
use tidegate_base::health::{BreakerPlan, CheckKind, OutlierPlan};
use tidegate_proxy::upstream::BackendState;

use super::*;
use crate::proxy::http::http2::H2Client;

const STATUSES: [(Reason, &str); 8] = [
    (Reason::NO_ERROR, "13"),
    (Reason::PROTOCOL_ERROR, "13"),
    (Reason::INTERNAL_ERROR, "13"),
    (Reason::REFUSED_STREAM, "14"),
    (Reason::CANCEL, "1"),
    (Reason::ENHANCE_YOUR_CALM, "8"),
    (Reason::INADEQUATE_SECURITY, "7"),
    (Reason::HTTP_1_1_REQUIRED, "13"),
];

/// Calls a backend that responds with `data`, if any, and then resets the stream with `code`.
/// Returns the fields that end the response.
async fn call(code: Reason, data: Option<&'static [u8]>) -> Result<HeaderMap, h2::Error> {
    let backend = H2Backend::start(Builder::new(), move |mut request, mut respond| async move {
        let Some(data) = data else { return respond.send_reset(code) };
        let mut stream = respond.send_response(Response::new(()), false).unwrap();
        stream.send_data(Bytes::from_static(data), false).unwrap();
        request.body_mut().data().await;
        stream.send_reset(code);
    })
    .await;
    let proxy = Proxy::start(h2_plan(&[backend.address])).await;
    let mut client = H2Client::connect(&proxy).await;
    let request = Request::post("http://a/a.B/C").header("content-type", "application/grpc");
    let (response, mut upload) = client.start_request(request.body(()).unwrap()).await;
    let fields = async {
        let (head, mut body) = response.await?.into_parts();
        if data.is_none() {
            return Ok(head.headers);
        }
        body.data().await.unwrap()?;
        upload.send_data("received".into(), false)?;
        body.trailers().await.map(Option::unwrap)
    };
    timeout(TEST_TIMEOUT, fields).await.expect("the call did not end")
}

#[tokio::test]
async fn reset_before_the_response_maps_to_a_status() {
    for (code, status) in STATUSES {
        assert_eq!(call(code, None).await.unwrap()["grpc-status"], status, "{code:?}");
    }
}

#[tokio::test]
async fn reset_between_messages_maps_to_a_status() {
    for (code, status) in STATUSES {
        assert_eq!(call(code, Some(&[0; 5])).await.unwrap()["grpc-status"], status, "{code:?}");
    }
}

#[tokio::test]
async fn reset_within_a_message_keeps_its_code() {
    for code in [Reason::CANCEL, Reason::ENHANCE_YOUR_CALM, Reason::INADEQUATE_SECURITY] {
        assert_eq!(call(code, Some(&[0; 3])).await.unwrap_err().reason(), Some(code));
    }
}

#[tokio::test]
async fn only_resets_of_grpc_calls_eject_a_grpc_backend() {
    let backend = H2Backend::start(Builder::new(), |request, mut respond| async move {
        if request.uri().path() != "/a.B/C" {
            return respond.send_reset(Reason::INTERNAL_ERROR);
        }
        let response = Response::builder().header("content-type", "application/grpc");
        let response = response.header("grpc-status", "0").header("x-primary", "1");
        respond.send_response(response.body(()).unwrap(), true).unwrap();
    })
    .await;
    let spare = H2Backend::start(Builder::new(), |_, mut respond| async move {
        respond.send_response(Response::new(()), true).unwrap();
    })
    .await;
    let mut plan = h2_plan(&[backend.address, spare.address]);
    plan.pool.backends[1].backup = true;
    plan.pool.outlier = OutlierPlan::default();
    let proxy = Proxy::start(plan).await;
    let mut client = H2Client::connect(&proxy).await;
    let request = |method: &str, path: &str, content_type: &str| {
        let request = Request::builder().method(method).uri(format!("http://a{path}"));
        request.header("content-type", content_type).body(()).unwrap()
    };
    let valid_call = || request("POST", "/a.B/C", "application/grpc");
    client.request(valid_call()).await.unwrap();
    for (method, content_type, stays_up) in [
        ("GET", "text/plain", true),
        ("POST", "application/grpc-web", true),
        ("POST", "application/grpc", false),
    ] {
        for _ in 0..10 {
            client.request(request(method, "/reset", content_type)).await.unwrap();
        }
        let response = client.request(valid_call()).await.unwrap();
        assert_eq!(response.head.headers().contains_key("x-primary"), stays_up, "{content_type}");
    }
}

#[tokio::test]
async fn grpc_health_check_prevents_ejection_before_the_first_call() {
    let start_backend = || {
        H2Backend::start(Builder::new(), |request, mut respond| async move {
            if request.uri().path() != "/grpc.health.v1.Health/Check" {
                return respond.send_reset(Reason::INTERNAL_ERROR);
            }
            let mut body = request.into_body();
            while let Some(Ok(_)) = body.data().await {}
            let response = Response::builder().header("content-type", "application/grpc");
            let mut stream = respond.send_response(response.body(()).unwrap(), false).unwrap();
            let serving = Bytes::from_static(&[0, 0, 0, 0, 2, 8, 1]);
            stream.send_data(serving, false).unwrap();
            let mut trailers = HeaderMap::new();
            trailers.insert("grpc-status", "0".parse().unwrap());
            stream.send_trailers(trailers).unwrap();
        })
    };
    let (first, second) = (start_backend().await, start_backend().await);
    let mut plan = h2_plan(&[first.address, second.address]);
    plan.pool.check.kind = Some(CheckKind::Grpc { service: String::new(), host: None });
    plan.pool.outlier = OutlierPlan::default();
    let proxy = Proxy::start(plan).await;
    let backends = || proxy.snapshot.current().rules[0].pool.snapshot().backends;
    let are_up = || backends().iter().all(|backend| backend.state == BackendState::Up);
    wait_until("the backends are up", are_up).await;
    let mut client = H2Client::connect(&proxy).await;
    for _ in 0..20 {
        client.request(Request::get("http://a/").body(()).unwrap()).await.unwrap();
    }
    assert!(are_up());
}

/// Sends a call with `grpc_timeout` and `message` to a backend whose circuit opens after one failure.
/// Returns whether the next call finds the circuit open.
async fn opens_circuit(backend: &H2Backend, grpc_timeout: &str, message: Bytes) -> bool {
    let mut plan = h2_plan(&[backend.address]);
    plan.pool.outlier.max_ejected = Ratio::percent(100.0);
    let open_for = Duration::from_secs(3600);
    plan.pool.breaker = Some(BreakerPlan { failures: 1, open_for, ..BreakerPlan::default() });
    let proxy = Proxy::start(plan).await;
    let mut client = H2Client::connect(&proxy).await;
    let mut cause = None;
    for (grpc_timeout, message) in [(grpc_timeout, message), ("100m", Bytes::new())] {
        let request = Request::post("http://a/a.B/C").header("content-type", "application/grpc");
        let request = request.header("grpc-timeout", grpc_timeout).body(()).unwrap();
        let (response, mut upload) = client.start_request(request).await;
        let _ = upload.send_data(message, true);
        let response = timeout(TEST_TIMEOUT, response).await.unwrap().unwrap();
        cause = response.headers().get("grpc-message").cloned();
    }
    cause.is_some_and(|cause| cause == "circuit_open")
}

#[tokio::test]
async fn cancellation_at_a_short_deadline_is_not_a_backend_failure() {
    let backend = H2Backend::start(Builder::new(), |_request, mut respond| async move {
        // This is within the margin of the deadline. If it is late, the proxy's timer ends the call.
        tokio::time::sleep(Duration::from_millis(820)).await;
        respond.send_reset(Reason::CANCEL);
    })
    .await;
    assert!(!opens_circuit(&backend, "900m", Bytes::new()).await);
}

#[tokio::test]
async fn backend_that_does_not_read_a_large_message_fails_at_the_deadline() {
    let backend = H2Backend::start(Builder::new(), |request, respond| async move {
        let _open = (request, respond);
        std::future::pending().await
    })
    .await;
    assert!(opens_circuit(&backend, "4S", vec![0; 1 << 20].into()).await);
}

#[tokio::test]
async fn errors_in_trailers_eject_a_backend() {
    let start_backend = |status: &'static str| {
        H2Backend::start(Builder::new(), move |_, mut respond| async move {
            let mut stream = respond.send_response(Response::new(()), false).unwrap();
            // The proxy must see the headers before the status is known.
            tokio::time::sleep(Duration::from_millis(20)).await;
            let mut trailers = HeaderMap::new();
            trailers.insert("grpc-status", status.parse().unwrap());
            stream.send_trailers(trailers).unwrap();
        })
    };
    let (broken, working) = (start_backend("13").await, start_backend("0").await);
    let mut plan = h2_plan(&[broken.address, working.address]);
    plan.pool.outlier = OutlierPlan::default();
    let proxy = Proxy::start(plan).await;
    let mut client = H2Client::connect(&proxy).await;
    let load = async {
        while proxy.snapshot.current().rules[0].pool.snapshot().backends[0].state
            != BackendState::Ejected
        {
            let call = Request::post("http://a/a.B/C").header("content-type", "application/grpc");
            client.request(call.body(()).unwrap()).await.unwrap();
        }
    };
    timeout(TEST_TIMEOUT, load).await.expect("the backend was not ejected");
}
