//! Raw connections: HTTP/1 as text and HTTP/2 frame by frame, for requests that no library would send.

use std::collections::BTreeMap;
use std::time::Duration;

use ferrite_testkit::WAIT_TIMEOUT;
use loona_hpack::Decoder;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;

pub const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
pub const DATA: u8 = 0;
pub const HEADERS: u8 = 1;
pub const RESET: u8 = 3;
pub const SETTINGS: u8 = 4;
pub const PING: u8 = 6;
pub const GOAWAY: u8 = 7;
pub const WINDOW_UPDATE: u8 = 8;
pub const CONTINUATION: u8 = 9;
pub const END_STREAM: u8 = 1;
pub const ACK: u8 = 1;
pub const END_HEADERS: u8 = 4;

/// The `host:port` of an endpoint.
pub fn address(endpoint: &str) -> &str {
    endpoint
        .split_once("://")
        .map_or(endpoint, |(_, rest)| rest)
}

pub async fn connect(endpoint: &str) -> TcpStream {
    TcpStream::connect(address(endpoint))
        .await
        .unwrap_or_else(|error| panic!("{endpoint}: {error}"))
}

/// Reads until the other side closes the connection; `None` after the time limit.
pub async fn to_the_end(
    stream: &mut (impl AsyncRead + Unpin),
    within: Duration,
) -> Option<Vec<u8>> {
    let mut all = Vec::new();
    let read = async {
        let mut piece = [0; 16 << 10];
        while let Ok(count @ 1..) = stream.read(&mut piece).await {
            all.extend_from_slice(&piece[..count]);
        }
    };
    tokio::time::timeout(within, read).await.ok()?;
    Some(all)
}

/// Sends these bytes and reads until the connection ends.
pub async fn told(endpoint: &str, bytes: &[u8]) -> Vec<u8> {
    let mut stream = connect(endpoint).await;
    // A server that refuses early may close the connection in the middle.
    let _cut = stream.write_all(bytes).await;
    to_the_end(&mut stream, WAIT_TIMEOUT)
        .await
        .unwrap_or_else(|| panic!("{endpoint} neither answers nor ends {bytes:?}"))
}

/// An HTTP/1 answer.
#[derive(Debug, PartialEq, Eq)]
pub struct Answer {
    pub status: String,
    /// Headers with lower-case names, without `date`.
    pub headers: BTreeMap<String, String>,
    pub body: String,
}

impl Answer {
    pub fn of(bytes: &[u8]) -> Self {
        let text = String::from_utf8_lossy(bytes);
        let (head, body) = text.split_once("\r\n\r\n").unwrap_or((&text, ""));
        let mut lines = head.split("\r\n");
        let status = lines.next().unwrap_or_default().to_owned();
        let headers = lines
            .filter_map(|line| line.split_once(": "))
            .map(|(name, value)| (name.to_lowercase(), value.to_owned()))
            .filter(|(name, _)| name != "date")
            .collect();
        Answer {
            status,
            headers,
            body: body.to_owned(),
        }
    }

    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name).map(String::as_str)
    }
}

/// Sends an HTTP/1 request, with more header lines if given.
pub async fn asked(endpoint: &str, method: &str, path: &str, more: &str) -> Answer {
    let host = if more.to_lowercase().contains("host:") {
        ""
    } else {
        "Host: localhost\r\n"
    };
    let request = format!("{method} {path} HTTP/1.1\r\n{host}{more}Connection: close\r\n\r\n");
    Answer::of(&told(endpoint, request.as_bytes()).await)
}

pub async fn get(endpoint: &str, path: &str) -> Answer {
    asked(endpoint, "GET", path, "").await
}

pub fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let length = u32::try_from(payload.len()).expect("short").to_be_bytes();
    let mut frame = length[1..].to_vec();
    frame.extend([kind, flags]);
    frame.extend(stream.to_be_bytes());
    frame.extend(payload);
    frame
}

/// A header block that does not use the dynamic table.
pub fn block(headers: &[(&str, &str)]) -> Vec<u8> {
    let mut block = Vec::new();
    for (name, value) in headers {
        block.push(0);
        for text in [name, value] {
            block.push(u8::try_from(text.len()).expect("short"));
            assert!(text.len() < 127, "{text}");
            block.extend(text.as_bytes());
        }
    }
    block
}

/// The headers of a gRPC call; `more` adds or replaces some.
pub fn call(path: &str, more: &[(&str, &str)]) -> Vec<u8> {
    let mut headers = vec![
        (":method", "POST"),
        (":scheme", "http"),
        (":authority", "localhost"),
        (":path", path),
        ("te", "trailers"),
        ("content-type", "application/grpc"),
    ];
    for (name, value) in more {
        match headers.iter_mut().find(|(known, _)| known == name) {
            Some(known) => known.1 = value,
            None => headers.push((name, value)),
        }
    }
    block(&headers)
}

/// A gRPC message with its prefix.
pub fn message(compressed: bool, bytes: &[u8]) -> Vec<u8> {
    let length = u32::try_from(bytes.len()).expect("short").to_be_bytes();
    [&[u8::from(compressed)][..], &length, bytes].concat()
}

/// Compresses with the system's `gzip`.
pub fn gzipped(bytes: &[u8]) -> Vec<u8> {
    let mut child = std::process::Command::new("gzip")
        .arg("-c")
        .stdin(std::process::Stdio::piped())
        .stdout(std::process::Stdio::piped())
        .spawn()
        .expect("gzip is installed");
    let mut input = child.stdin.take().expect("a pipe");
    std::io::Write::write_all(&mut input, bytes).expect("gzip reads");
    drop(input);
    child.wait_with_output().expect("gzip ends").stdout
}

/// An HTTP/2 connection.
pub struct Wire<S> {
    stream: S,
    decoder: Decoder<'static>,
    /// The settings of the other side, by their number.
    pub settings: BTreeMap<u16, u32>,
}

/// A received frame.
#[derive(Debug)]
pub struct Frame {
    pub kind: u8,
    pub flags: u8,
    pub stream: u32,
    pub payload: Vec<u8>,
    /// The decoded headers, if the frame has any.
    pub headers: BTreeMap<String, String>,
}

impl Wire<TcpStream> {
    pub async fn open(endpoint: &str) -> Self {
        Wire::over(connect(endpoint).await).await
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> Wire<S> {
    pub async fn over(stream: S) -> Self {
        let mut wire = Wire {
            stream,
            decoder: Decoder::new(),
            settings: BTreeMap::new(),
        };
        wire.send(&[PREFACE, &frame(SETTINGS, 0, 0, &[])].concat())
            .await;
        wire
    }

    /// Sends bytes; returns whether the connection is still open.
    pub async fn send(&mut self, bytes: &[u8]) -> bool {
        self.stream.write_all(bytes).await.is_ok()
    }

    pub async fn begin(&mut self, stream: u32, block: &[u8], body: &[u8]) {
        let head = frame(HEADERS, END_HEADERS, stream, block);
        let body = frame(DATA, END_STREAM, stream, body);
        self.send(&[head, body].concat()).await;
    }

    /// The next frame; `None` at the end.
    pub async fn next(&mut self) -> Option<Frame> {
        let mut head = [0; 9];
        self.stream.read_exact(&mut head).await.ok()?;
        let [a, b, c, kind, flags, stream @ ..] = head;
        let mut payload = vec![0; u32::from_be_bytes([0, a, b, c]) as usize];
        self.stream.read_exact(&mut payload).await.ok()?;
        if kind == SETTINGS && flags & ACK == 0 {
            for pair in payload.as_chunks::<6>().0 {
                let name = u16::from_be_bytes([pair[0], pair[1]]);
                let value = u32::from_be_bytes([pair[2], pair[3], pair[4], pair[5]]);
                self.settings.insert(name, value);
            }
            self.send(&frame(SETTINGS, ACK, 0, &[])).await;
        }
        let mut headers = BTreeMap::new();
        if kind == HEADERS {
            // Every header block must be decoded, because each may change the table for the next ones.
            let text = |bytes: Vec<u8>| String::from_utf8_lossy(&bytes).into_owned();
            let read = self.decoder.decode(&payload).expect("a whole block");
            headers.extend(read.into_iter().map(|(n, v)| (text(n), text(v))));
        }
        Some(Frame {
            kind,
            flags,
            stream: u32::from_be_bytes(stream),
            payload,
            headers,
        })
    }

    /// The next frame of this kind; `None` at the end. Panics if neither comes in time.
    pub async fn next_of(&mut self, kind: u8) -> Option<Frame> {
        let next = async {
            loop {
                match self.next().await {
                    Some(frame) if frame.kind != kind => {}
                    other => return other,
                }
            }
        };
        tokio::time::timeout(WAIT_TIMEOUT, next)
            .await
            .unwrap_or_else(|_| panic!("no frame of kind {kind}, nor the end"))
    }

    /// The answer on a stream: headers and trailers together, and the messages.
    pub async fn answer(&mut self, stream: u32) -> (BTreeMap<String, String>, Vec<u8>) {
        let (mut headers, mut body) = (BTreeMap::new(), Vec::new());
        let whole = async {
            while let Some(frame) = self.next().await {
                match frame.kind {
                    HEADERS if frame.stream == stream => headers.extend(frame.headers),
                    DATA if frame.stream == stream => body.extend(&frame.payload),
                    RESET if frame.stream == stream => {
                        let code = frame.payload.last().copied().unwrap_or_default();
                        headers.insert("reset".to_owned(), code.to_string());
                        return;
                    }
                    _ => {}
                }
                let ends = matches!(frame.kind, HEADERS | DATA) && frame.flags & END_STREAM != 0;
                if frame.stream == stream && ends {
                    return;
                }
            }
        };
        tokio::time::timeout(WAIT_TIMEOUT, whole)
            .await
            .expect("the call is answered");
        (headers, body)
    }
}

/// The code and message of a GOAWAY frame.
pub fn goodbye(frame: &Frame) -> (u32, String) {
    let code: [u8; 4] = frame.payload[4..8].try_into().expect("four bytes");
    let words = String::from_utf8_lossy(&frame.payload[8..]).into_owned();
    (u32::from_be_bytes(code), words)
}
