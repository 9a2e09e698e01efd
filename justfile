# Everyday commands. `just` lists them; CONTRIBUTING.md says more.

[private]
default:
    @just --list --unsorted

# Run one node
run *flags:
    cargo run --bin stoa -- {{flags}}

# Build the tarball, the .deb and the image
package *flags:
    tuning/package/build {{flags}}

# Type-check everything
check:
    cargo check --workspace --all-targets --features stoa-models/models

# Check format, clippy, documentation and house rules
lint:
    cargo fmt --all --check
    cargo clippy --workspace --all-targets --features stoa-models/models --locked -- -D warnings
    RUSTDOCFLAGS='-D warnings' cargo doc --workspace --no-deps --locked
    cargo test -p stoa-tests --test tidy

# Run the quick tests, or those whose names contain a word
test *words:
    cargo test --workspace -- {{words}}

# Run the system tests (needs root)
system *words:
    tests/run system {{words}}

# Run the compatibility tests (needs root and outside tools)
compat *words:
    tests/peer/build 3.7 h2spec
    tests/run compat {{words}}

# Build etcd 3.7 and 3.5, their tools and h2spec; fetch Kubernetes
peer:
    tests/peer/build
    tests/peer/fetch kubernetes

# Run one seed of the simulator
sim seed:
    cargo run --profile sim -p stoa-tests -- sim {{seed}}

# Benchmark Stoa and etcd in one run
side-by-side *flags:
    cargo run --release -p stoa-benches -- side_by_side {{flags}}

# Fuzz a decoder with AFL++; the targets are the directories of tests/fuzz/corpus
fuzz target *flags:
    cargo afl build -p stoa-fuzz --features afl --example fuzz --target-dir target/afl
    cargo afl fuzz -i tests/fuzz/corpus/{{target}} -o target/afl/{{target}} {{flags}} target/afl/debug/examples/fuzz {{target}}

# Check dependencies for advisories, licences and sources
audit:
    cargo deny check
