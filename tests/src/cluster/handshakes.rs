//! Counts the TLS handshakes of a master, by its metrics.

use proffer_identity::Trust;
use proffer_identity::client::Client;
use proffer_identity::token::Token;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::{Failure, READY_LIMIT, until};

/// A master's counters at some time.
#[derive(Clone, Debug)]
pub struct Handshakes {
    master: String,
    token: String,
    counts: [u64; 2],
}

impl Handshakes {
    /// Starts counting. The token must be allowed to view everything.
    ///
    /// # Errors
    /// The master does not serve its metrics.
    pub async fn from_now(master: &str, token: &str) -> Result<Self, Failure> {
        let mut handshakes = Self { master: master.into(), token: token.into(), counts: [0; 2] };
        handshakes.counts = handshakes.read().await?.0;
        Ok(handshakes)
    }

    /// The handshakes since then with nodes, and with other clients than this one.
    ///
    /// # Errors
    /// The master does not serve its metrics.
    pub async fn count(self) -> Result<[u64; 2], Failure> {
        let ([nodes, others], own) = self.read().await?;
        Ok([nodes - self.counts[0], (others - self.counts[1]).saturating_sub(own)])
    }

    /// Current counters, and the scrapes that it took. A master caches its metrics, but each scrape is a handshake: the
    /// first that sees other counts has rendered them.
    async fn read(&self) -> Result<([u64; 2], u64), Failure> {
        let (first, mut scrapes) = (self.scrape().await?, 1);
        let counts = until("new metrics", READY_LIMIT, async || {
            scrapes += 1;
            self.scrape().await.map(|counts| (counts != first).then_some(counts)).transpose()
        });
        Ok((counts.await?, scrapes))
    }

    async fn scrape(&self) -> Result<[u64; 2], Failure> {
        let Self { master, token, .. } = self;
        let tls = Client::new(Trust::pin(Token::parse(token)?.pin())).http1();
        let mut stream = tls.connect(TcpStream::connect(master).await?).await?;
        let request =
            format!("GET /metrics HTTP/1.0\r\nhost: {master}\r\nauthorization: Bearer {token}\r\n\r\n");
        stream.write_all(request.as_bytes()).await?;
        let mut text = String::new();
        stream.read_to_string(&mut text).await?;
        let count = |client: &str| {
            let name = format!("proffer_tls_handshakes_total{{client=\"{client}\"}} ");
            text.lines()
                .find_map(|line| line.strip_prefix(&name)?.parse::<f64>().ok())
                .map(|count| count as u64)
        };
        Ok([count("node").unwrap_or(0), count("other").ok_or_else(|| format!("no metrics: {text:.300}"))?])
    }
}
