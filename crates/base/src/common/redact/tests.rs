use super::*;

#[test]
fn credentials_are_masked_even_in_malformed_urls() {
    for (value, masked) in [
        ("postgres://app:pw@db:5432/app", "postgres://***@db:5432/app"),
        ("redis://:p@s/s?w #d@db", "redis://***@db"),
        ("https://token@host/", "https://***@host/"),
        ("jdbc:mysql://app:pw@db", "jdbc:mysql://***@db"),
        ("app:pw@tcp(db:3306)/app", "***@tcp(db:3306)/app"),
        ("/etc/https:/app:pw@logs", "/etc/https:/***@logs"),
        ("pg://db/app?user=a&password=p@w&x=1", "pg://db/app?user=a&password=***&x=1"),
        ("host=db password=pw", "host=db password=***"),
        ("Server=db;Pwd=pw;", "Server=db;Pwd=***;"),
    ] {
        assert_eq!(redact(value), masked);
    }
    for value in ["", "@", "db:5432", "alice@example.com", "https://a/@b?c=d", "/a:b@c"] {
        assert_eq!(redact(value), value);
    }
}

#[test]
fn userinfo_of_every_url_is_masked() {
    for (value, masked) in [
        ("https://sso/login?next=https://app:pw@db", "https://sso/login?next=https://***@db"),
        ("https://token@sso/?next=https://app:pw@db", "https://***@sso/?next=https://***@db"),
        ("https://token@host/a@b", "https://***@host/a@b"),
        ("https://app:p/w@db", "https://***@db"),
    ] {
        for syntax in [Syntax::Valid, Syntax::Malformed] {
            assert_eq!(redact_userinfo(value, syntax), masked, "{syntax:?}");
        }
    }
}

fn listing(parameter: &str) -> SecretNames {
    SecretNames { parameters: vec![parameter.into()], ..SecretNames::default() }
}

#[test]
fn secrets_are_found_at_any_position_and_encoding() {
    let names = listing("ssn");
    let mask = Mask([&names, SecretNames::NONE]);
    for (query, expected) in [
        ("ssn=a&b=c&s%73n=d=e&ssn&x=1;SSN=f", "ssn=***&b=c&s%73n=***&ssn&x=1;SSN=***"),
        ("ssn=;111&ssn%00x=1&+ssn=1", "ssn=***&ssn%00x=***&+ssn=***"),
        ("user[ssn]=a&user%5Bssn%5D=a&ssn[b]=a", "user[ssn]=***&user%5Bssn%5D=***&ssn[b]=***"),
        ("t%6Fken=a&user[pwd]=a&state=token%3Da", "t%6Fken=***&user[pwd]=***&state=***"),
        ("next=%2Fx%3Fssn%3Da&b=c", "next=***&b=c"),
        ("next=%252Fx%253Fb%253Dc%2526ssn%253Da", "next=***"),
        ("a=1&%2Fp%3Fssn%3D111", "a=1&***"),
        ("%2Fp%3Fssn%3D111%26page=2", "***"),
        ("eyJh.e30.c2ln&next=%2Freset%2FeyJh.e30.c2ln", "***&next=***"),
        ("/reset/eyJh.e30.c2ln?lang=en", "***"),
        ("eyJh.e30.c2ln=", "***"),
        ("v=1;eyJh.e30.c2ln", "v=1;***"),
        ("v=Digest+username%3Da", "v=***"),
    ] {
        assert_eq!(mask.query(query), expected);
    }
    for query in [
        "token&token%20ring&%2Fp%3Fa%3D1&token=&",
        "/docs/keys?page=2",
        "next=%2Fssn%3Fmonkey%3Da&b=[ssn]",
        "keyword=token&filter%5Bauthor%5D=a&next=%2Fauth&cursor=aSidXy==",
    ] {
        assert_eq!(mask.query(query), query);
    }
}

#[test]
fn oauth_code_is_masked_beside_a_state_or_if_it_looks_random() {
    let unmasked = SecretNames { public: vec!["code".into()], ..SecretNames::default() };
    for (url, expected) in [
        ("/cb?code=a1&state=b2", "/cb?code=***&state=b2"),
        ("/cb#state=b2&code=a1", "/cb#state=b2&code=***"),
        ("/cb?code=3f9a1c07d2be4856a0f1", "/cb?code=***"),
        ("/cb?code=4%2F0AeaYSHD7q-Lw2k9XzRtUv5bN", "/cb?code=***"),
        ("/cb?code=6f1d2c3e-8a4b-4c5d-9e6f-7a8b9c0d1e2f.1a2b", "/cb?code=***"),
        ("/login?next=%2Fcb%3Fcode%3Da1%26state%3Db2", "/login?next=***"),
    ] {
        assert_eq!(Mask::DEFAULT.url(url), expected);
        assert_eq!(Mask([&unmasked, SecretNames::NONE]).url(url), url);
    }
    for url in ["/shop?code=SUMMER25", "/a?zip_code=10115&state=BE", "/a?code=404&estate=1"] {
        assert_eq!(Mask::DEFAULT.url(url), url);
    }
}

#[test]
fn secrets_inside_header_values_are_masked() {
    let names = listing("ssn");
    let mask = Mask([&names, SecretNames::NONE]);
    for (value, expected) in [
        ("/login/%2Fp%3Fssn%3D111/a?ssn=111", "/login/***/a?ssn=***"),
        ("/p;ssn=111/a#access_token=b", "/p;ssn=***/a#access_token=***"),
        ("https://a.test/reset/eyJh.e30.c2ln", "https://a.test/reset/***"),
        ("../p;jsessionid=s3cr3t", "../p;jsessionid=***"),
        ("https%3A%2F%2Fa.test%2Fp%3Fpassword%3Ds3cr3t", "***"),
        ("https://token:czNjcjN0=@a.test/b", "https://***/b"),
        ("a=1; ssn=2/3", "a=1; ssn=***"),
    ] {
        assert_eq!(mask.header_value(value), expected);
    }
    for value in [
        "//ssn/a%20b;v=1/#ssn",
        "https://a.test/a;b/keys?page=2",
        "/Bearer%20bonds.pdf",
        "text/plain;key=value",
    ] {
        assert_eq!(mask.header_value(value), value);
    }
}

#[test]
fn unmask_does_not_apply_to_listed_names_or_tokens() {
    let names = SecretNames {
        public: ["sid", "cookie", "q", "x-a"].map(Box::from).into(),
        ..SecretNames::from_limit_keys(["query:sid", "cookie:id"])
    };
    let mask = Mask([&names, SecretNames::NONE]);
    assert_eq!(mask.query("sid=1&q=bearer+bonds&q=eyJh.e30.c2ln"), "sid=***&q=bearer+bonds&q=***");
    assert!(mask.hides_header("Cookie", "id=1"));
    for value in ["Basic YTpi", "Bearer word", "eyJhbGc=.eyJzdWI=.c2ln", "id=eyJh.e30.c2ln"] {
        assert!(mask.hides_header("X-A", value), "{value}");
    }
    for value in ["Basic plan", "Basic Plan", "www.example.com"] {
        assert!(!mask.hides_header("X-A", value), "{value}");
    }
}

#[test]
fn unknown_kinds_of_keys_are_secret_in_variables() {
    for name in ["STRIPE_KEY", "GOSSIP_KEYS", "TSIGKEY", "REDISPASS", "key_file"] {
        assert!(names_secret_or_key(name), "{name}");
    }
    for name in ["SORT_KEY", "MONKEY", "KEYCLOAK", "AUTHOR", "BYPASS"] {
        assert!(!names_secret_or_key(name), "{name}");
    }
}
