//! etcd's recorded answers, in `tests/recorded`. The quick tier compares Stoa with them, and the
//! release tier compares etcd with them. With `STOA_RECORD=1`, etcd's answers replace them.

use std::fs;
use std::path::Path;

use testkit::env::number;
use testkit::target::Kind;

/// Asserts that a server's `answers` are the lines of the record `name`.
#[track_caller]
pub fn assert_recorded(name: &str, kind: &Kind, answers: &[String]) {
    assert!(!answers.is_empty(), "no answers to compare with {name}");
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("recorded/{name}.txt"));
    let shown = path.display();
    if *kind == Kind::Etcd && number("STOA_RECORD", 0) == 1 {
        fs::write(&path, answers.join("\n") + "\n").expect("the record is writable");
    }
    let record = fs::read_to_string(&path).unwrap_or_else(|error| panic!("{shown}: {error}"));
    for (line, (answer, recorded)) in (1..).zip(answers.iter().zip(record.lines())) {
        assert_eq!(answer, recorded, "{kind:?} differs from {shown}:{line}");
    }
    assert_eq!(answers.len(), record.lines().count(), "lines of {shown}");
}

/// Makes two tests of each `fn(&Kind)`: one on Stoa, and one on etcd in the release tier.
macro_rules! on_stoa_and_etcd {
    ($($name:ident),* $(,)?) => {
        mod stoa {$(
            #[test]
            fn $name() { super::$name(&super::Kind::Stoa(3)); }
        )*}
        mod etcd {$(
            #[test]
            #[ignore = "tests/run release"]
            fn $name() { super::$name(&super::Kind::Etcd); }
        )*}
    };
}
pub(crate) use on_stoa_and_etcd;
