# What people do here every day. `just` lists it; CONTRIBUTING.md says more.

[private]
default:
    @just --list --unsorted

# A node with its data beside it
run *flags:
    cargo run --release --bin stoa -- {{flags}}

# Everything that compiles, without building it
check:
    cargo check --workspace --all-targets

# What CI says of the form: format, clippy, documents, house rules
lint:
    cargo fmt --all --check
    cargo clippy --workspace --all-targets --locked -- -D warnings
    RUSTDOCFLAGS='-D warnings' cargo doc --workspace --no-deps --locked
    cargo test -p stoa-tests --test tidy

# All tests, or the whole-system cases whose names have the words given
test *names:
    cargo test {{ if names == "" { "--workspace" } else { "-p stoa-tests --test cases" } }} {{names}}

# Real etcd 3.7.3, its tools and h2spec, which tests and benches compare with
peer:
    tests/peer/build

# One seed of the simulator
sim seed:
    cargo run --profile sim -p stoa-tests -- sim {{seed}}

# Stoa and etcd under the same load, in one run
side-by-side *flags:
    cargo run --release -p stoa-benches -- side_by_side {{flags}}

# Searches with AFL++ for bytes that break a decoder; the directories of tests/fuzz/corpus are its targets
fuzz target *flags:
    cargo afl build -p stoa-fuzz --features afl --example fuzz --target-dir target/afl
    cargo afl fuzz -i tests/fuzz/corpus/{{target}} -o target/afl/{{target}} {{flags}} target/afl/debug/examples/fuzz {{target}}

# Known holes in dependencies, their licences and where they come from
audit:
    cargo deny check
