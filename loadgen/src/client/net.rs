//! Runs the gRPC client on tokio.

use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use client::{Net, Socket};
use tokio::net::{TcpStream, UnixStream};

pub(super) struct OnTokio;

impl Net for OnTokio {
    async fn tcp(addr: SocketAddr) -> io::Result<Box<dyn Socket>> {
        let tcp = TcpStream::connect(addr).await?;
        tcp.set_nodelay(true)?;
        Ok(Box::new(tcp))
    }

    async fn unix(path: &Path) -> io::Result<Box<dyn Socket>> {
        Ok(Box::new(UnixStream::connect(path).await?))
    }

    async fn sleep(duration: Duration) {
        tokio::time::sleep(duration).await;
    }

    fn spawn(task: impl Future<Output = ()> + 'static) {
        tokio::task::spawn_local(task);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::{Options, Status};

    #[tokio::test]
    async fn a_silent_tls_server_runs_into_the_dial_timeout() {
        let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let options = Options {
            endpoints: vec![format!("https://{}", silent.local_addr().unwrap())],
            insecure_skip_tls_verify: true,
            dial_timeout: 100,
            ..Options::default()
        };
        let connecting = crate::client::Channel::connect(&options, 0);
        let ended = tokio::time::timeout(Duration::from_secs(60), connecting).await;
        assert_eq!(ended.unwrap().err().unwrap().code, Status::UNAVAILABLE);
    }
}
