//! The forms of certificates and keys that members read. A library reads them too, or names the cause.

use std::path::Path;

use quorate_tests::certificates::{Authority, wanted};
use serde_json::{Value, json};

use super::access::{secured_member, write};
use crate::check::{Outcome, ensure, names, same};
use crate::driver::Adapter;
use crate::scene::{LONG_CALL_MS, Scene};

const HOST: &str = "member.invalid";
const CERTIFY: &str = "req -x509 -config /dev/null -days 2";
const BY_ISSUER: &str = "-CA issuer.crt -CAkey issuer.key -addext extendedKeyUsage=clientAuth,serverAuth";
const P256: &str = "genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-256";
const ED25519: &str = "genpkey -algorithm ED25519";

pub async fn key_forms(scene: &mut Scene) -> Outcome {
    let (temporary, root) = (tempfile::tempdir()?, Authority::new("root"));
    let (folder, intermediate) = (temporary.path(), root.intermediate("intermediate"));
    // A second CA signs the keys that openssl makes.
    openssl(folder, "issuer.key", P256).await?;
    let as_ca = "-key issuer.key -subj /CN=issuer -addext basicConstraints=critical,CA:TRUE";
    openssl(folder, "issuer.crt", &format!("{CERTIFY} {as_ca}")).await?;
    let issuer = std::fs::read_to_string(folder.join("issuer.crt"))?;
    let (tls, both) = (folder.join("member"), format!("{issuer}{}", root.certificate()));
    let mut chain = intermediate.sign(&wanted("member", &[HOST]));
    chain.certificate.push_str(&intermediate.certificate());
    chain.write(&tls, &both);
    let mut member =
        secured_member(scene, &["--client-tls-dir", &tls.display().to_string(), "--tls", "optional"]).await?;

    let alice = intermediate.sign_client("alice");
    write(folder, "client.crt", &format!("{}{}", alice.certificate, intermediate.certificate()))?;
    write(folder, "client.key", &alice.key)?;
    write(folder, "ca.crt", &both)?;
    let (endpoint, shown) = (member.places[0].client.clone(), folder.display().to_string());
    let variables = [("QUORATE_ENDPOINTS", &*endpoint), ("QUORATE_TLS_DIR", &*shown), ("QUORATE_SERVER_NAME", HOST)];
    let adapter = scene.connect_with(&variables, Some(LONG_CALL_MS)).await?;
    adapter.disconnect().await?;

    let joined = format!("\u{feff}{}{}", issuer.trim_end(), root.certificate());
    for (form, content) in [
        ("a revocation list in ca.crt", format!("{issuer}{}{}", root.revocation_list(7), root.certificate())),
        ("only the intermediate CA in ca.crt", intermediate.certificate()),
        ("a ca.crt that was joined on Windows", format!("\u{feff}# Our CAs\n{joined}").replace('\n', "\r\n")),
    ] {
        write(folder, "ca.crt", &content)?;
        works(&adapter, form).await?;
    }
    write(folder, "list.pem", &root.revocation_list(7))?;
    openssl(folder, "list.der", "crl -in list.pem -outform der").await?;
    std::fs::write(
        folder.join("ca.crt"),
        [both.clone().into_bytes(), std::fs::read(folder.join("list.der"))?].concat(),
    )?;
    works_or_names(&adapter, "ca.crt").await?;
    write(folder, "ca.crt", &both)?;
    client_keys(&adapter, folder).await?;

    member.kill(0);
    identity(folder, "client", P256).await?;
    identity(folder, "member/member", ED25519).await?;
    member.run_all().await;
    works_or_names(&adapter, "Ed25519").await?;
    adapter.finish().await
}

async fn client_keys(adapter: &Adapter, folder: &Path) -> Outcome {
    for (form, command) in [
        ("an RSA key in PKCS #8", "genpkey -algorithm RSA"),
        ("an RSA key in PKCS #1", "pkey -in client.key -traditional"),
        ("a P-256 key in SEC 1, after its parameters", "ecparam -genkey -name prime256v1"),
        ("a P-384 key in SEC 1", "ecparam -genkey -name secp384r1 -noout"),
    ] {
        identity(folder, "client", command).await?;
        works(adapter, form).await?;
    }
    openssl(folder, "client.key", "pkey -in client.key -aes128 -passout pass:unknown").await?;
    let error = error_of_a_write(adapter, LONG_CALL_MS).await?;
    same("the error for an encrypted key", &error, &json!({"kind": "fix_request"}))?;
    names(&error, "encrypted")?;
    identity(folder, "client", ED25519).await?;
    works_or_names(adapter, "Ed25519").await
}

/// Runs openssl in the folder, and stores its output in a file there.
async fn openssl(folder: &Path, file: &str, arguments: &str) -> Outcome {
    let output = tokio::process::Command::new("openssl").args(arguments.split(' ')).current_dir(folder).output().await;
    let output = output.map_err(|error| format!("cannot run openssl: {error}"))?;
    ensure!(output.status.success(), "`openssl {arguments}` has failed: {}", String::from_utf8_lossy(&output.stderr));
    Ok(std::fs::write(folder.join(file), output.stdout)?)
}

/// Writes `STEM.key` with a command, and `STEM.crt`, which suits both Alice and the member.
async fn identity(folder: &Path, stem: &str, command: &str) -> Outcome {
    openssl(folder, &format!("{stem}.key"), command).await?;
    let certify = format!("{CERTIFY} {BY_ISSUER} -key {stem}.key -subj /CN=alice -addext subjectAltName=DNS:{HOST}");
    openssl(folder, &format!("{stem}.crt"), &certify).await
}

/// A new client writes a key that needs Alice's certificate. Returns null if that succeeds.
async fn error_of_a_write(adapter: &Adapter, timeout_ms: u64) -> Outcome<Value> {
    let mut answer = adapter.ask("connect", json!({"timeout_ms": timeout_ms})).await?;
    if answer["error"].is_null() {
        answer = adapter.ask("put", json!({"key": "/alice/k", "value": "01"})).await?;
        adapter.disconnect().await?;
    }
    Ok(answer["error"].take())
}

async fn works(adapter: &Adapter, form: &str) -> Outcome {
    same(&format!("the error for {form}"), &error_of_a_write(adapter, LONG_CALL_MS).await?, &Value::Null)
}

/// A library may repeat a failed handshake until its limit. So only a slow machine gets the long limit.
async fn works_or_names(adapter: &Adapter, cause: &str) -> Outcome {
    let judge = |error: Value| if error.is_null() { Ok(()) } else { names(&error, cause) };
    if judge(error_of_a_write(adapter, 1_500).await?).is_ok() {
        return Ok(());
    }
    judge(error_of_a_write(adapter, LONG_CALL_MS).await?)
}
