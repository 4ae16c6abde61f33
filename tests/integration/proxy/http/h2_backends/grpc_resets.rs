//! The status of a gRPC call whose stream the backend resets.

use super::super::http2::H2Client;
use super::*;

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
