//! Password checks are expensive. Guessing slows down only the member under attack.

use std::sync::atomic::{AtomicBool, Ordering};

use futures::future::join_all;
use testkit::client::{Client, Status, pb, run};
use testkit::limit::Deadline;
use testkit::target::{Kind, Target};
use tests::users::{ask, connect, log_in, secure};
use tokio::task::JoinSet;

/// More than a member lets wait while passwords are being guessed.
const GUESSES: usize = 300;

async fn guess(client: Client) -> Result<pb::AuthenticateResponse, Status> {
    let wrong = pb::AuthenticateRequest {
        name: "ann".into(),
        password: "a guess".into(),
    };
    ask(&client, "Authenticate", wrong).await
}

#[test]
#[ignore = "tests/run system"]
fn login_flood_does_not_affect_other_members_or_users() {
    let cheap = ["--bcrypt-cost", "7"];
    let targets = Target::cluster(&Kind::Stoa(4), 3, &cheap).unwrap();
    run(async {
        let leader = Target::leader(&targets).await;
        secure(&connect(&targets[leader]).await).await;
        static IS_FULL: AtomicBool = AtomicBool::new(false);
        static IS_OVER: AtomicBool = AtomicBool::new(false);
        let mut guessing = JoinSet::new();
        for _ in 0..GUESSES {
            let client = connect(&targets[(leader + 1) % 3]).await;
            guessing.spawn(async move {
                while !IS_OVER.load(Ordering::Relaxed) {
                    let refused = guess(client.clone()).await.unwrap_err();
                    if refused.message == "etcdserver: too many requests" {
                        IS_FULL.store(true, Ordering::Relaxed);
                        tokio::time::sleep(std::time::Duration::from_millis(5)).await;
                    }
                }
            });
        }
        let deadline = Deadline::start();
        while !IS_FULL.load(Ordering::Relaxed) {
            deadline.check();
            tokio::task::yield_now().await;
        }
        log_in(&targets[(leader + 1) % 3], "root").await.unwrap();
        for other in [leader, (leader + 2) % 3] {
            for name in ["ann", "root"] {
                log_in(&targets[other], name).await.unwrap();
            }
        }
        IS_OVER.store(true, Ordering::Relaxed);
        guessing.join_all().await;
    });
}

#[test]
#[ignore = "tests/run system"]
fn a_burst_of_first_logins_succeeds() {
    let target = Target::start(Kind::Stoa(1), &["--bcrypt-cost", "6"]).unwrap();
    run(async {
        let client = connect(&target).await;
        let names: Vec<String> = (0..250).map(|n| format!("user{n}")).collect();
        let add = |name: &String| {
            let add = pb::AuthUserAddRequest {
                name: name.clone(),
                password: name.clone(),
                ..Default::default()
            };
            ask::<_, pb::AuthUserAddResponse>(&client, "UserAdd", add)
        };
        let log_in = |name: &String| {
            let (name, password) = (name.clone(), name.clone());
            let request = pb::AuthenticateRequest { name, password };
            ask::<_, pb::AuthenticateResponse>(&client, "Authenticate", request)
        };
        let added = join_all(names.iter().map(add)).await;
        let mut refused = vec![added.iter().filter(|it| it.is_err()).count()];
        secure(&client).await;
        for names in [vec!["ann".to_owned(); 250], names] {
            let logins = join_all(names.iter().map(log_in)).await;
            refused.push(logins.iter().filter(|it| it.is_err()).count());
        }
        assert_eq!(refused, [0, 0, 0], "new users, one user, many users");
    });
}
