//! Generates Rust from the `.proto` files. `protox` parses them, so protoc is not needed.

use std::path::PathBuf;
use std::{env, error, fs};

use prost::Message as _;

const FILES: &[&str] = &[
    "etcdserverpb/kv.proto",
    "etcdserverpb/watch.proto",
    "etcdserverpb/lease.proto",
    "etcdserverpb/cluster.proto",
    "etcdserverpb/maintenance.proto",
    "etcdserverpb/auth.proto",
    "v3electionpb.proto",
    "v3lockpb.proto",
    "health.proto",
    "stoapb.proto",
];

fn main() -> Result<(), Box<dyn error::Error>> {
    println!("cargo::rerun-if-changed=protos");
    let out = PathBuf::from(env::var("OUT_DIR")?);
    let mut files = protox::compile(FILES, ["protos"])?;
    fs::write(out.join("descriptors.bin"), files.encode_to_vec())?;

    for file in &mut files.file {
        for message in &mut file.message_type {
            for field in &mut message.field {
                // Snake case of `peerURLs` would read `peer_ur_ls`. Only the Rust name changes.
                let name = field.name().replace("URLs", "Urls");
                field.name = Some(name);
            }
        }
    }

    let mut config = prost_build::Config::new();
    config.bytes(["."]).include_file("modules.rs");
    config.compile_fds(files)?;
    Ok(())
}
