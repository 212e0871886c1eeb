//! Response streams of messages that are already encoded.
//!
//! Tonic would copy each into a buffer that keeps its largest size for the life of the stream, and there is one for every agent.

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, ready};

use axum::body::Body;
use bytes::{BufMut, Bytes};
use hyper::body::Frame;
use prost::Message;
use tokio_stream::{Empty, Stream};
use tonic::Status;

use super::pack::Messages;

/// A message with gRPC's prefix: not compressed, and its length.
pub(crate) fn frame(message: &impl Message) -> Bytes {
    let length = message.encoded_len();
    let mut bytes = Vec::with_capacity(5 + length);
    bytes.put_u8(0);
    bytes.put_u32(length as u32);
    message.encode_raw(&mut bytes);
    bytes.into()
}

/// The extension in which the stream passes tonic.
#[derive(Clone)]
struct Attached(Arc<Mutex<Option<Messages<Bytes>>>>);

/// A handler's response, whose body [`install`] replaces.
pub(super) fn respond<T>(frames: Messages<Bytes>) -> tonic::Response<Empty<T>> {
    let mut response = tonic::Response::new(tokio_stream::empty());
    response.extensions_mut().insert(Attached(Arc::new(Mutex::new(Some(frames)))));
    response
}

pub(super) fn install(mut response: http::Response<Body>) -> http::Response<Body> {
    if let Some(frames) =
        response.extensions_mut().remove::<Attached>().and_then(|it| it.0.lock().ok()?.take())
    {
        *response.body_mut() = Body::new(Frames(Some(frames)));
    }
    response
}

/// `None` after the trailers.
struct Frames(Option<Messages<Bytes>>);

impl hyper::body::Body for Frames {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let Some(frames) = &mut self.0 else { return Poll::Ready(None) };
        let status = match ready!(Pin::new(frames).poll_next(context)) {
            Some(Ok(bytes)) => return Poll::Ready(Some(Ok(Frame::data(bytes)))),
            Some(Err(status)) => status,
            None => Status::ok(""),
        };
        self.0 = None;
        let mut trailers = http::HeaderMap::new();
        let _ = status.add_header(&mut trailers);
        Poll::Ready(Some(Ok(Frame::trailers(trailers))))
    }
}
