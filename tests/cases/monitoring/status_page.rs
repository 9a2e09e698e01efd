//! The status page: what a browser shows, and who may see it.

use testkit::client::{pb, run};
use testkit::page::page;
use testkit::process::free_port;
use testkit::target::{Kind, Target};
use testkit::wait;
use tests::authority::{TestCa, TlsServer};
use tests::users::{log_in, secure};

use super::{curl, on, put, raise};
use crate::loadgen_report::browser::Browser;

fn section<'a>(html: &'a str, id: &str) -> &'a str {
    let start = html.split_once(&format!("<section id=\"{id}\""));
    start.expect(html).1.split("</section>").next().unwrap()
}

#[test]
#[ignore = "tests/run release, with its programs"]
fn a_browser_logs_in_and_shows_keys_as_text() {
    let target = Target::start(Kind::Stoa(2), &["--bcrypt-cost=4"]).unwrap();
    let markup = "<img src=x onerror=\"document.title='run'\">";
    on(&target, async |client| {
        for key in [markup.as_bytes(), b"\xff\n\xe2\x80\xae", &[b'w'; 5000]] {
            client.put_pair(key, "secret").await.unwrap();
        }
        let html = page(target.addr(), "/stoa/").unwrap().1;
        let slowest = section(&html, "slowest");
        assert!(
            slowest.contains("onerror") && slowest.contains("w…"),
            "{slowest}"
        );
        assert!(!html.contains("<img") && !html.contains("secret"), "{html}");
        for n in 0..12 {
            client
                .put_pair(format!("/registry/pods/a/{n}"), "secret")
                .await
                .unwrap();
        }
        secure(&client).await;
    });
    let browser = Browser::find();
    let html = browser.open(&format!("http://root:root@{}/stoa/", target.addr()));
    let prefixes = section(&html, "prefixes");
    let busiest = prefixes.split("<tr>").nth(2).unwrap();
    assert!(
        busiest.contains(">/registry/pods/<") && busiest.contains(">12<"),
        "{busiest}"
    );
    for (id, text) in [
        ("prefixes", "&lt;img src=x"),
        ("prefixes", r"\xff\n\u{202e}"),
        ("alarms", "No alarms"),
        ("members", "leader"),
        ("cores", "<td>1</td>"),
        ("disk", "s</td>"),
        ("space", "of 2.00 GiB"),
    ] {
        assert!(section(&html, id).contains(text), "{text} in {html}");
    }
    assert!(
        !html.contains("<img") && !html.contains("<script"),
        "{html}"
    );
    assert_eq!(browser.measure("status", &html, 360), [""; 0]);
}

#[test]
#[ignore = "tests/run compat"]
fn only_root_sees_the_page_and_only_where_the_api_is() {
    let authority = TestCa::new();
    for (name, serial) in [("server", 1), ("root", 2), ("ann", 3)] {
        authority.make(name, serial, &["127.0.0.1"]);
    }
    let metrics = format!("http://127.0.0.1:{}", free_port().unwrap());
    let flags = format!(
        "--cert-file DIR/server.pem --key-file DIR/server.key --trusted-ca-file DIR/ca.pem \
         --client-cert-auth --listen-metrics-urls {metrics} --bcrypt-cost 4"
    );
    let TlsServer { target, url } = TlsServer::start(&Kind::Stoa(1), &authority, &flags);
    let (plain, dir) = (target.endpoint(), authority.dir().display().to_string());
    let get = |base: &str, options: &str| {
        let options = format!("-i --cacert DIR/ca.pem {options}");
        let options: Vec<_> = options
            .split_whitespace()
            .map(|it| it.replace("DIR", &dir))
            .collect();
        curl(
            &format!("{base}/stoa/"),
            &Vec::from_iter(options.iter().map(String::as_str)),
        )
    };
    let check = |base: &str, options: &str, status: &str| {
        let answer = get(base, options);
        assert_eq!(
            answer.split(' ').nth(1).unwrap_or(""),
            status,
            "{options}: {answer}"
        );
        assert_eq!(answer.contains("private-key"), status == "200", "{answer}");
        assert!(!answer.contains("access-control-allow"), "{answer}");
    };
    let certificate = |name: &str| format!("--cert DIR/{name}.pem --key DIR/{name}.key");
    put(&target, "private-key", "v");
    check(&plain, "", "200");
    check(&metrics, "", "404");
    check(&url, "", "");
    check(&url, &certificate("ann"), "200");
    assert!(!curl(&format!("{metrics}/metrics"), &[]).contains("private-key"));

    on(&target, async |it| secure(&it).await);
    for (name, status) in [("root", "200"), ("ann", "401")] {
        let token = run(log_in(&target, name)).unwrap();
        check(&plain, &format!("--oauth2-bearer {token}"), status);
        check(&plain, &format!("-u {name}:{name}"), status);
        check(&url, &certificate(name), status);
    }
    for wrong in [
        "",
        "-u root:ann",
        "-u root:",
        "-u nobody:x",
        "--oauth2-bearer x.1",
    ] {
        check(&plain, wrong, "401");
    }
    check(&url, &(certificate("root") + " -u ann:ann"), "401");
    check(&metrics, "-u root:root", "404");
    let logged = ["authentication failed", "serving metrics"];
    wait::until(|| {
        logged
            .iter()
            .all(|it| target.process().log_text().contains(it))
            .then_some(())
    });

    let pages = format!("http://127.0.0.1:{}", free_port().unwrap());
    let flags = [
        "--listen-client-http-urls",
        &pages,
        "--enable-grpc-gateway=false",
    ];
    let _without_api = Target::start(Kind::Stoa(1), &flags).unwrap();
    check(&pages, "", "404");
}

#[test]
#[ignore = "tests/run system"]
fn the_page_shows_lag_and_alarms_and_works_without_a_leader() {
    let mut targets = Target::cluster(&Kind::Stoa(2), 3, &[]).unwrap();
    let shown =
        |target: &Target, id| section(&page(target.addr(), "/stoa/").unwrap().1, id).to_owned();
    let leader = wait::until(|| {
        let leader = run(Target::leader(&targets));
        let follower = (leader + 1) % 3;
        put(&targets[follower], "k", "v");
        targets[follower].kill();
        for _ in 0..5 {
            put(&targets[leader], "k", "v");
        }
        let members = shown(&targets[leader], "members");
        let row = members
            .split("</td></tr>")
            .find(|it| it.contains("unreachable"));
        if row.and_then(|it| it.rsplit('>').next()?.parse::<u64>().ok()) >= Some(5) {
            return Some(leader);
        }
        // Another leader was elected meanwhile.
        targets[follower].restart().unwrap();
        None
    });
    let last = (leader + 2) % 3;
    raise(&targets[last], pb::AlarmType::Nospace);
    targets[leader].kill();
    let lost = format!("No connection to member m{}", leader + 1);
    for problem in ["Alarm NOSPACE", "knows no leader", &lost] {
        wait::until(|| {
            shown(&targets[last], "alarms")
                .contains(problem)
                .then_some(())
        });
    }
}
