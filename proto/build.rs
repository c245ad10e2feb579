//! Compiles the `.proto` files without protoc, and writes their descriptors for gRPC reflection.

#[cfg_attr(not(feature = "client"), expect(clippy::unnecessary_wraps, reason = "fails only with the feature"))]
fn main() -> Result<(), Box<dyn std::error::Error>> {
    #[cfg(feature = "client")]
    wire::compile()?;
    Ok(())
}

#[cfg(feature = "client")]
mod wire {
    use std::path::PathBuf;

    use prost::Message as _;

    const FILES: &[&str] = &[
        "quorate/v1/common.proto",
        "quorate/v1/auth.proto",
        "quorate/v1/kv.proto",
        "quorate/v1/batch.proto",
        "quorate/v1/watch.proto",
        "quorate/v1/lease.proto",
        "quorate/v1/lock.proto",
        "quorate/v1/election.proto",
        "quorate/v1/discovery.proto",
        "quorate/v1/config.proto",
        "quorate/v1/cluster.proto",
        "quorate/v1/admin.proto",
        "quorate/peer/v1/peer.proto",
        "etcd/kv.proto",
        "etcd/auth.proto",
        "etcd/rpc.proto",
        "etcd/lock.proto",
        "etcd/election.proto",
    ];

    /// Messages with passwords or tokens. `src/secrets.rs` implements `Debug` for them.
    const SECRET: &[&str] = &[
        ".quorate.v1.LoginRequest",
        ".quorate.v1.LoginResponse",
        ".quorate.v1.UserAddRequest",
        ".quorate.v1.SetPasswordRequest",
        ".quorate.v1.TokenCreateResponse",
        ".etcdserverpb.AuthenticateRequest",
        ".etcdserverpb.AuthenticateResponse",
        ".etcdserverpb.AuthUserAddRequest",
        ".etcdserverpb.AuthUserChangePasswordRequest",
    ];

    /// The package for calls between members.
    const BETWEEN_MEMBERS: &str = "quorate.peer.v1";

    pub fn compile() -> Result<(), Box<dyn std::error::Error>> {
        println!("cargo:rerun-if-changed=quorate");
        println!("cargo:rerun-if-changed=etcd");
        let has_all = cfg!(feature = "wire");
        let descriptors =
            protox::compile(FILES.iter().filter(|file| has_all || file.starts_with("quorate/v1/")), ["."])?;
        let out = PathBuf::from(std::env::var("OUT_DIR")?);
        std::fs::write(out.join("descriptors.bin"), descriptors.encode_to_vec())?;
        let (mut of_clients, mut between_members) = (descriptors.clone(), descriptors);
        of_clients.file.retain(|file| file.package() != BETWEEN_MEMBERS);
        between_members.file.retain(|file| file.package() == BETWEEN_MEMBERS);
        // With `bytes::Bytes`, a decoded value shares the received buffer.
        let configure = || tonic_prost_build::configure().bytes(".").build_server(has_all).build_transport(has_all);
        configure().codec_path("crate::CallCodec").skip_debug(SECRET).compile_fds(of_clients)?;
        configure()
            .codec_path("crate::checked::CheckedCodec")
            .extern_path(".quorate.v1", "crate::v1")
            .compile_fds(between_members)?;
        Ok(())
    }
}
