//! Carries a connection's bytes. Bulk data passes through a pipe, and so stays in the kernel.

use std::os::fd::OwnedFd;
use std::pin::pin;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use rustix::io::Errno;
use rustix::pipe::{PipeFlags, SpliceFlags, fcntl_setpipe_size, pipe_with, splice};
use tokio::io::{AsyncReadExt, AsyncWriteExt, Interest};
use tokio::net::TcpStream;
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::sync::Semaphore;
use tokio::time::timeout;

/// Less is cheaper to copy.
const BUFFER_BYTES: usize = 8 << 10;
const PIPE_BYTES: usize = 1 << 20;
/// Bounds the descriptors and the memory that slow readers hold. Further connections copy.
static PIPES: Semaphore = Semaphore::const_new(64);
/// Empty pipes, each as its reading and its writing end.
static IDLE: Mutex<Vec<(OwnedFd, OwnedFd)>> = Mutex::new(Vec::new());

/// How long the last data of a peer that has reset its connection may wait for the other.
const LAST_DATA_TIMEOUT: Duration = Duration::from_secs(2);

/// Which end of one direction has failed.
pub(super) enum Failed {
    Source,
    Destination,
}

/// Returns when both directions have ended, or one has failed.
pub(super) async fn both_ways(one: &mut TcpStream, other: &mut TcpStream) -> Result<(), Failed> {
    let ((from_one, to_one), (from_other, to_other)) = (one.split(), other.split());
    let (mut there, mut back) = (pin!(one_way(from_one, to_other)), pin!(one_way(from_other, to_one)));
    let (ended, opposite) = tokio::select! {
        ended = &mut there => (ended, back),
        ended = &mut back => (ended, there),
    };
    match ended {
        Ok((from, mut to)) => {
            if to.shutdown().await.is_ok() {
                return tokio::select! {
                    ended = opposite => ended.map(drop),
                    // Only a keepalive probe reveals that it has closed both directions.
                    _ = from.ready(Interest::ERROR) => Ok(()),
                };
            }
        }
        Err(Failed::Source) => return Err(Failed::Source),
        Err(Failed::Destination) => {}
    }
    // A server may reject an upload with a response, and close without reading the rest.
    _ = timeout(LAST_DATA_TIMEOUT, opposite).await;
    Err(Failed::Destination)
}

/// Leaves the shutdown to the caller: after a failed write, a reset reads like the end of the data.
async fn one_way<'a>(
    mut from: ReadHalf<'a>,
    mut to: WriteHalf<'a>,
) -> Result<(ReadHalf<'a>, WriteHalf<'a>), Failed> {
    let mut buffer = Vec::with_capacity(BUFFER_BYTES);
    while from.read_buf(&mut buffer).await.map_err(|_| Failed::Source)? > 0 {
        to.write_all(&buffer).await.map_err(|_| Failed::Destination)?;
        if buffer.len() == BUFFER_BYTES {
            splice_available(from.as_ref(), to.as_ref()).await?;
        }
        buffer.clear();
    }
    Ok((from, to))
}

/// Only a read can tell why this has stopped: at urgent data, `splice` reports an empty or a closed socket.
async fn splice_available(from: &TcpStream, to: &TcpStream) -> Result<(), Failed> {
    let Ok(_permit) = PIPES.try_acquire() else { return Ok(()) };
    let idle = || IDLE.lock().unwrap_or_else(PoisonError::into_inner);
    let create =
        || pipe_with(PipeFlags::CLOEXEC).ok().inspect(|(end, _)| _ = fcntl_setpipe_size(end, PIPE_BYTES));
    let Some((outlet, inlet)) = idle().pop().or_else(create) else { return Ok(()) };
    loop {
        let mut left = match splice(from, None, &inlet, None, PIPE_BYTES, SpliceFlags::NONBLOCK) {
            Ok(0) | Err(Errno::AGAIN | Errno::INTR) => break,
            moved => moved.map_err(|_| Failed::Source)?,
        };
        while left > 0 {
            let write = || Ok(splice(&outlet, None, to, None, left, SpliceFlags::NONBLOCK)?);
            left -= to.async_io(Interest::WRITABLE, write).await.map_err(|_| Failed::Destination)?;
        }
        tokio::task::yield_now().await;
    }
    // After an error or a cancellation the pipe is closed instead, because it may hold this connection's data.
    idle().push((outlet, inlet));
    Ok(())
}

#[cfg(test)]
mod tests {
    use rustix::net::{SendFlags, send, sockopt};
    use tokio::net::TcpListener;

    use super::*;

    async fn pair() -> (TcpStream, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        (
            TcpStream::connect(listener.local_addr().unwrap()).await.unwrap(),
            listener.accept().await.unwrap().0,
        )
    }

    /// The two ends of a proxied connection.
    async fn proxied() -> (TcpStream, TcpStream) {
        let ((client, mut one), (server, mut other)) = (pair().await, pair().await);
        tokio::spawn(async move { both_ways(&mut one, &mut other).await });
        (client, server)
    }

    #[tokio::test]
    async fn a_response_arrives_although_the_upload_is_reset() {
        // Which direction notices the reset first is random.
        for _ in 0..32 {
            let ((mut client, mut one), (mut server, mut other)) = (pair().await, pair().await);
            client.write_all(b"upload").await.unwrap();
            server.write_all(b"413").await.unwrap();
            sockopt::set_socket_linger(server, Some(Duration::ZERO)).unwrap();
            assert!(both_ways(&mut one, &mut other).await.is_err());
            drop(one);
            client.read_exact(&mut [0; 3]).await.unwrap();
        }
    }

    #[tokio::test]
    async fn a_half_closed_connection_ends_when_that_peer_is_gone() {
        let ((mut client, mut one), (mut server, mut other)) = (pair().await, pair().await);
        let relay = tokio::spawn(async move { both_ways(&mut one, &mut other).await });
        client.shutdown().await.unwrap();
        assert_eq!(server.read(&mut [0]).await.unwrap(), 0);
        sockopt::set_socket_linger(client, Some(Duration::ZERO)).unwrap();
        assert!(timeout(Duration::from_secs(60), relay).await.unwrap().unwrap().is_ok());
    }

    #[tokio::test]
    async fn bulk_data_arrives_whole_after_an_aborted_transfer_and_past_urgent_data() {
        let (mut aborted, mut reader) = proxied().await;
        let abort = async move { reader.read_exact(&mut vec![0; 1 << 20]).await.unwrap() };
        tokio::join!(async { while aborted.write_all(&vec![7; 1 << 20]).await.is_ok() {} }, abort);

        let (mut client, mut server) = proxied().await;
        let (sent, mut received) =
            (Vec::from_iter((0..2_000_000_u32).flat_map(u32::to_le_bytes)), Vec::new());
        let write = async {
            let (first, rest) = sent.split_at(4 * BUFFER_BYTES);
            client.write_all(first).await.unwrap();
            send(&client, b"!", SendFlags::OOB).unwrap();
            client.write_all(rest).await.unwrap();
            client.shutdown().await.unwrap();
        };
        tokio::join!(write, server.read_to_end(&mut received)).1.unwrap();
        assert!(received == sent, "{} bytes", received.len());
        assert!(!IDLE.lock().unwrap().is_empty(), "no pipe was used");
    }
}
