//! Where the password comes from, and tokens that expire.

use std::fs;
use std::process::Command;

use testkit::client::run;
use testkit::target::{Kind, Target};
use testkit::wait;
use tests::snapshots::said;
use tests::users::{connect, secure};

use super::tool::{Backup, refused, stoa, unix_time};

fn secured(kind: Kind, flags: &[&str]) -> Target {
    let target = Target::start(kind, &[&["--bcrypt-cost=4"], flags].concat()).unwrap();
    run(async { secure(&connect(&target).await).await });
    target
}

/// Runs its arguments on a terminal, and types the password once the echo is off.
const TYPIST: &str = "
import os, pty, sys, termios, time
pid, terminal = pty.fork()
if pid == 0:
    os.execv(sys.argv[1], sys.argv[1:])
while termios.tcgetattr(terminal)[3] & termios.ECHO:
    assert os.waitpid(pid, os.WNOHANG)[0] == 0, os.read(terminal, 999)
    time.sleep(0.01)
os.write(terminal, b'root\\n')
try:
    while text := os.read(terminal, 999):
        sys.stdout.buffer.write(text)
except OSError:
    pass
";

#[test]
#[ignore = "tests/run system"]
fn password_comes_from_a_file_or_a_prompt() {
    let source = secured(Kind::Stoa(1), &[]);
    let save = |more: &str| {
        let endpoint = source.endpoint();
        let mut save = stoa(&format!(
            "snapshot save s.db --endpoints {endpoint} --user root {more}"
        ));
        save.current_dir(source.home());
        save
    };
    let file = source.home().join("secret");
    for saved in [
        &b"root"[..],
        b"root\n\n",
        b"root\n \t\n",
        b" \r\nroot\r\n\xc2\xa0",
        b"root\r \r",
        b"\xef\xbb\xbfroot\r\n",
        b"\xff\xfer\0o\0o\0t\0\r\0\n\0",
    ] {
        fs::write(&file, saved).unwrap();
        said(save("--password-file secret")).unwrap();
    }
    let mut backup = Backup::prepare(source.endpoint());
    backup
        .variables
        .push(("STOA_PASSWORD_FILE", file.clone().into()));
    backup.spawn(&["--user=root"]);
    for (saved, why) in [
        ("\n", "is empty"),
        ("a\nb", "more than one line"),
        ("root ", "invalid user ID or password"),
    ] {
        fs::write(&file, saved).unwrap();
        refused(save("--password-file secret"), 10, why);
    }
    refused(save("--password-file absent"), 10, "No such file");
    refused(save("--password-file /dev/zero"), 10, "larger than");
    refused(save(""), 10, "give --password-file");

    let (mut typist, save) = (Command::new("python3"), save(""));
    typist
        .args(["-c", TYPIST])
        .arg(save.get_program())
        .args(save.get_args())
        .current_dir(source.home());
    let screen = said(typist).unwrap();
    assert!(
        screen.contains("Password of root") && screen.contains("s.db: saved"),
        "{screen}"
    );
    assert_eq!(screen.matches("root").count(), 1, "{screen}");
}

#[test]
#[ignore = "tests/run compat"]
fn expired_token_does_not_interrupt_the_backup() {
    let key = tempfile::NamedTempFile::new().unwrap();
    fs::write(&key, "key").unwrap();
    let jwt = format!(
        "--auth-token=jwt,sign-method=HS256,priv-key={},ttl=10s",
        key.path().display()
    );
    let sources = [Kind::Stoa(1), Kind::Etcd].map(|kind| secured(kind, &[&jwt]));
    let backups = sources
        .each_ref()
        .map(|it| Backup::of(&[it], &["--user=root:root"]));
    let expired = unix_time() + 11.0;
    for backup in backups {
        wait::until(|| backup.metric("archived_timestamp_seconds") > expired);
        assert_eq!(backup.metric("failures_total"), 0.0);
    }
}
