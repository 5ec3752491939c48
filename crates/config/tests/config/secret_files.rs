//! The `_file` form of secrets.

use rhio_config::{ConfigError, Credentials, Loaded, Overrides, S3Credentials, Secret};

/// Loads a configuration beside these files.
fn load(text: &str, files: &[(&str, &[u8])], variables: &[(&str, &str)]) -> Result<Loaded, ConfigError> {
    let folder = tempfile::tempdir().unwrap();
    for (name, content) in files.iter().chain(&[("config.yaml", text.as_bytes())]) {
        std::fs::write(folder.path().join(name), content).unwrap();
    }
    let environment = variables.iter().map(|(name, text)| ((*name).to_owned(), (*text).to_owned())).collect();
    rhio_config::load_from(&Overrides::default(), &environment, folder.path())
}

#[test]
fn every_secret_is_read_from_its_file_and_never_shown() {
    let text = "api: {token_file: a}\nnats: {credentials: {username_file: user, password_file: b}}\n\
                s3: {credentials: {access_key_file: user, secret_key_file: c, session_token_file: a}}\n\
                tracing: {otlp_endpoint: 'http://h', headers_file: d}";
    let files: [(&str, &[u8]); 5] = [
        ("a", b"sesame-a\n"),
        ("b", b"#sesame: 'b\r\n"),
        ("c", b"\xef\xbb\xbfsesame-c"),
        ("d", b"Authorization: Bearer sesame:d\n\nX-Org:1\n"),
        ("user", b"me\n"),
    ];
    let loaded = load(text, &files, &[]).unwrap();
    assert!(!format!("{loaded:?}").contains("sesame") && loaded.warnings.is_empty(), "{loaded:?}");
    let read: Vec<_> = loaded.secret_files.iter().map(|path| path.file_name().unwrap()).collect();
    assert_eq!(read, ["a", "b", "c", "d", "user"]);
    let config = loaded.config;
    assert_eq!(config.api_token, Some(Secret::new("sesame-a")));
    let user = Credentials::UserPassword { username: "me".into(), password: Secret::new("#sesame: 'b") };
    assert_eq!(config.nats.credentials, Some(user));
    let keys =
        S3Credentials { access_key: "me".into(), secret_key: Secret::new("sesame-c"), session_token: config.api_token };
    assert_eq!(config.s3.unwrap().credentials, Some(keys));
    let headers = [("Authorization".into(), Secret::new("Bearer sesame:d")), ("X-Org".into(), Secret::new("1"))];
    assert_eq!(config.tracing.unwrap().headers, headers);

    let seed = nkeys::KeyPair::new_user().seed().unwrap();
    for (key, expected) in
        [("token", Credentials::Token(Secret::new(&seed))), ("nkey", Credentials::Nkey(Secret::new(&seed)))]
    {
        let text = format!("nats: {{credentials: {{{key}_file: f}}}}");
        let loaded = load(&text, &[("f", format!("{seed}\n").as_bytes())], &[]).unwrap();
        assert_eq!(loaded.config.nats.credentials, Some(expected));
    }
}

#[test]
fn a_bad_file_is_one_error_without_the_secret() {
    let large = "sesame".repeat(20_000);
    let files: [(&str, &[u8]); 4] =
        [("empty", b"\n"), ("large", large.as_bytes()), ("binary", b"sesame\xff"), ("lines", b"sesame\nsesame\n")];
    let password = |rest: &str| format!("nats: {{credentials: {{username: u, password_file: {rest}}}}}");
    for (text, words) in [
        (password("./missing"), "config.yaml:1: nats.credentials.password_file: cannot read ./missing: No such file"),
        (password("sesame"), "cannot read the file"),
        (password("empty"), "the file is empty"),
        (password("large"), "larger than 65536 bytes"),
        (password("binary"), "not UTF-8"),
        (password("."), "not a regular file"),
        (password("lines, password: sesame"), "is set together with \"password\""),
        ("nats: {credentials: {nkey_file: lines}}".into(), "is not an nkey seed"),
        ("api: {token_file: lines}".into(), "cannot be sent in an HTTP header"),
        ("api: {token: ''}".into(), "api.token: the value is empty"),
        ("api: {token: open,sesame}".into(), "is not a key"),
        ("api: sesame".into(), "expected a section"),
        ("tracing: {otlp_endpoint: 'http://h', headers_file: lines}".into(), "has no colon in line 1"),
    ] {
        let error = load(&text, &files, &[]).unwrap_err().to_string();
        assert!(error.contains(words) && !error.contains("sesame") && !error.contains('\n'), "{text}: {error}");
    }
}

#[test]
fn an_empty_session_token_file_means_permanent_keys() {
    let text = "s3: {credentials: {access_key: a, secret_key: b, session_token_file: f}}";
    let loaded = load(text, &[("f", b"")], &[]).unwrap();
    assert_eq!((loaded.config.s3.unwrap().credentials.unwrap().session_token, loaded.secret_files.len()), (None, 1));
}

#[test]
fn a_variable_overrides_both_forms() {
    let files: [(&str, &[u8]); 1] = [("f", b"from-file")];
    let token = |text, variables| load(text, &files, variables).map(|loaded| loaded.config.api_token.unwrap());
    let (inline, file) = (("RHIO_API__TOKEN", "from-variable"), ("RHIO_API__TOKEN_FILE", "f"));
    let both = [inline, file];
    assert_eq!(token("api: {token_file: missing}", &both[..1]), Ok(Secret::new("from-variable")));
    assert_eq!(token("api: {token: t}", &both[1..]), Ok(Secret::new("from-file")));
    assert!(token("", &both).unwrap_err().to_string().contains("only one of them"));
    let text = "nats: {credentials: {username: u, password_file: missing}}";
    let loaded = load(text, &files, &[("RHIO_NATS__CREDENTIALS__TOKEN_FILE", "f")]).unwrap();
    assert_eq!(loaded.config.nats.credentials, Some(Credentials::Token(Secret::new("from-file"))));
}
