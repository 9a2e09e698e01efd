//! Tests of the timeout, on a network without sockets.

use super::*;

/// The lookup of `stuck` never ends. Other hosts have a silent address and one that answers.
struct Fake;

impl Net for Fake {
    async fn tcp(addr: SocketAddr) -> io::Result<Box<dyn Socket>> {
        match addr.port() {
            1 => std::future::pending().await,
            _ => Ok(Box::new(tokio::io::empty())),
        }
    }

    async fn unix(_: &Path) -> io::Result<Box<dyn Socket>> {
        Err(io::ErrorKind::NotFound.into())
    }

    /// A minute never passes, and less passes at once.
    async fn sleep(duration: Duration) {
        if duration.as_secs() >= 60 {
            std::future::pending().await
        }
    }

    fn spawn(_: impl Future<Output = ()> + 'static) {}

    fn look_up(host: &str, _: u16) -> io::Result<Vec<SocketAddr>> {
        if host == "stuck" {
            std::thread::sleep(Duration::MAX);
        }
        Ok([1, 2].map(|port| ([127, 0, 0, 1], port).into()).to_vec())
    }
}

async fn dial(host: &str, seconds: u64) -> Result<(), Status> {
    let dialler = Dialler {
        endpoint: Endpoint::parse(host, false).unwrap(),
        tls: None,
        timeout: Duration::from_secs(seconds),
    };
    dialler.socket::<Fake>(b"h2").await.map(drop)
}

#[tokio::test]
async fn a_stuck_lookup_runs_into_the_timeout() {
    let why = dial("stuck", 2).await.unwrap_err().message;
    assert_eq!(why, "cannot connect to stuck:2379: no answer within 2s");
}

#[tokio::test]
async fn a_silent_address_leaves_time_for_the_next() {
    assert!(dial("two", 60).await.is_ok());
}
