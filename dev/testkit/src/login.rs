//! NATS credentials: JWTs and certificates.

use std::path::PathBuf;

use data_encoding::{BASE32_NOPAD, BASE64URL_NOPAD};
use nkeys::KeyPair;
use rcgen::{BasicConstraints, CertificateParams, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyUsagePurpose};

/// A JWT in NATS's format: claims about `subject`, signed by `issuer`.
fn jwt(issuer: &KeyPair, subject: &str, name: &str, nats: &str) -> String {
    let header = r#"{"typ":"JWT","alg":"ed25519-nkey"}"#;
    let id = BASE32_NOPAD.encode(&[7; 32]);
    let issuer_key = issuer.public_key();
    let claims = format!(
        r#"{{"jti":"{id}","iat":1700000000,"iss":"{issuer_key}","name":"{name}","sub":"{subject}","nats":{nats}}}"#
    );
    let signed = format!("{}.{}", BASE64URL_NOPAD.encode(header.as_bytes()), BASE64URL_NOPAD.encode(claims.as_bytes()));
    let signature = issuer.sign(signed.as_bytes()).expect("it can be made");
    format!("{signed}.{}", BASE64URL_NOPAD.encode(&signature))
}

/// A creds file for a user of an account.
pub fn creds(account: &KeyPair, user: &KeyPair) -> String {
    let limits = r#"{"pub":{},"sub":{},"subs":-1,"data":-1,"payload":-1,"type":"user","version":2}"#;
    let token = jwt(account, &user.public_key(), "me", limits);
    let seed = user.seed().expect("it can be made");
    format!(
        "-----BEGIN NATS USER JWT-----\n{token}\n------END NATS USER JWT------\n\n\
         -----BEGIN USER NKEY SEED-----\n{seed}\n------END USER NKEY SEED------\n"
    )
}

/// Server configuration for operator mode, with its accounts.
pub fn operator_mode(operator: &KeyPair, system: &KeyPair, account: &KeyPair) -> String {
    operator_mode_with(operator, system, account, r#""mem_storage":-1,"disk_storage":-1,"streams":-1,"consumer":-1"#)
}

/// Like `operator_mode`, with JetStream limits in the account's claims.
pub fn operator_mode_with(operator: &KeyPair, system: &KeyPair, account: &KeyPair, jetstream: &str) -> String {
    let limits = r#""subs":-1,"data":-1,"payload":-1,"imports":-1,"exports":-1,"wildcards":true,"conn":-1,"leaf":-1"#;
    let jetstream = format!(",{jetstream}");
    let entry = |key: &KeyPair, more: &str| {
        let claims = format!(r#"{{"limits":{{{limits}{more}}},"type":"account","version":2}}"#);
        format!("{}: \"{}\"", key.public_key(), jwt(operator, &key.public_key(), "a", &claims))
    };
    format!(
        "operator: \"{}\"\nsystem_account: {}\nresolver: MEMORY\nresolver_preload: {{\n{}\n{}\n}}\n",
        jwt(operator, &operator.public_key(), "op", r#"{"type":"operator","version":2}"#),
        system.public_key(),
        entry(system, ""),
        entry(account, &jetstream)
    )
}

/// A CA, and certificates that it signed, as files.
#[derive(Debug)]
pub struct Certificates {
    _folder: tempfile::TempDir,
    path: PathBuf,
}

impl Default for Certificates {
    fn default() -> Self {
        Self::new()
    }
}

impl Certificates {
    /// New ones, which nothing else trusts: `ca`, `server` and `client`, for `localhost` and 127.0.0.1.
    pub fn new() -> Self {
        Self::of(&["localhost", "127.0.0.1"])
    }

    /// Like `new`, for other server names or addresses.
    pub fn of(names: &[&str]) -> Self {
        let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
        let folder = tempfile::tempdir().expect("it can be made");
        let path = folder.path().to_path_buf();
        let ca_key = rcgen::KeyPair::generate().expect("it can be made");
        let mut ca = CertificateParams::new(Vec::new()).expect("it can be made");
        ca.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        ca.key_usages = vec![KeyUsagePurpose::KeyCertSign];
        std::fs::write(path.join("ca.pem"), ca.self_signed(&ca_key).expect("it can be made").pem())
            .expect("it can be made");
        let issuer = Issuer::new(ca, ca_key);
        for (name, usage) in
            [("server", ExtendedKeyUsagePurpose::ServerAuth), ("client", ExtendedKeyUsagePurpose::ClientAuth)]
        {
            let key = rcgen::KeyPair::generate().expect("it can be made");
            let mut params = CertificateParams::new(names.clone()).expect("it can be made");
            params.extended_key_usages = vec![usage];
            let certificate = params.signed_by(&key, &issuer).expect("it can be made");
            std::fs::write(path.join(format!("{name}.pem")), certificate.pem()).expect("it can be made");
            std::fs::write(path.join(format!("{name}-key.pem")), key.serialize_pem()).expect("it can be made");
        }
        Self { _folder: folder, path }
    }

    /// Replaces the server's certificate with one as `openssl req -x509` makes it: self-signed and marked as a CA. `ca.pem`
    /// then holds it, followed by the CA of the client's certificate.
    pub fn self_sign(&self, name: &str, is_expired: bool) {
        let key = rcgen::KeyPair::generate().expect("it can be made");
        let mut params = CertificateParams::new([name.to_owned()]).expect("it can be made");
        params.distinguished_name.push(rcgen::DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        if is_expired {
            params.not_after = rcgen::date_time_ymd(2020, 1, 1);
        }
        let pem = params.self_signed(&key).expect("it can be made").pem();
        let trusted = std::fs::read_to_string(self.file("ca.pem")).expect("it can be read");
        let ca = &trusted[trusted.rfind("-----BEGIN").expect("a certificate")..];
        for (file, text) in
            [("ca.pem", format!("{pem}{ca}")), ("server.pem", pem), ("server-key.pem", key.serialize_pem())]
        {
            std::fs::write(self.file(file), text).expect("it can be made");
        }
    }

    /// One of `ca.pem`, `server.pem`, `server-key.pem`, `client.pem` and `client-key.pem`.
    pub fn file(&self, name: &str) -> PathBuf {
        self.path.join(name)
    }

    /// The server's TLS configuration.
    pub fn server_config(&self, verify: bool) -> String {
        self.server_config_with(&format!("verify: {verify}"))
    }

    /// Like `server_config`, with extra settings in the `tls` section.
    pub fn server_config_with(&self, settings: &str) -> String {
        let file = |name: &str| self.file(name).display().to_string();
        format!(
            "tls {{ cert_file: \"{}\", key_file: \"{}\", ca_file: \"{}\", {settings} }}\n",
            file("server.pem"),
            file("server-key.pem"),
            file("ca.pem")
        )
    }
}
