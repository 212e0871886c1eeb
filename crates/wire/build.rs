//! Compiles `/proto` without protoc: protox reads the sources, prost and tonic generate from the descriptors.

use std::path::{Path, PathBuf};

/// Messages of the admin API that the SDK exposes, and that can still gain fields.
const OPEN: [&str; 16] = [
    "AllowNetworkRequest",
    "CheckNetworkResponse",
    "ClusterSetting",
    "CreateNetworkRequest",
    "DenyNetworkRequest",
    "GetNetworkResponse",
    "MoveVolumeRequest",
    "NamedNetwork",
    "NetworkAgent",
    "NetworkProblem",
    "NetworkRule",
    "NetworkTask",
    "RemoveNetworkRequest",
    "RotateNetworkKeysRequest",
    "SetSettingRequest",
    "VolumeMove",
];

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../proto");
    println!("cargo::rerun-if-changed={}", root.display());
    let mut files = Vec::new();
    collect(&root, &mut files)?;
    files.sort();

    let mut compiler = protox::Compiler::new([&root])?;
    compiler.include_imports(true).include_source_info(true).open_files(&files)?;
    let out = PathBuf::from(std::env::var("OUT_DIR")?);
    std::fs::write(out.join("descriptors.bin"), compiler.encode_file_descriptor_set())?;

    let rpc = std::env::var_os("CARGO_FEATURE_RPC").is_some();
    OPEN.iter()
        .fold(tonic_prost_build::configure(), |builder, name| {
            builder.type_attribute(format!(".proffer.admin.v1.{name}"), "#[non_exhaustive]")
        })
        .type_attribute(".proffer.common.v1.MoveStep", "#[non_exhaustive]")
        .build_client(rpc)
        .build_server(rpc)
        .build_transport(rpc)
        .codec_path("crate::codec::Codec")
        .btree_map(".")
        .bytes(".")
        .include_file("packages.rs")
        .compile_fds(compiler.file_descriptor_set())?;
    Ok(())
}

fn collect(dir: &Path, files: &mut Vec<PathBuf>) -> std::io::Result<()> {
    for entry in std::fs::read_dir(dir)? {
        let path = entry?.path();
        if path.is_dir() {
            collect(&path, files)?;
        } else if path.extension().is_some_and(|e| e == "proto") {
            files.push(path);
        }
    }
    Ok(())
}
