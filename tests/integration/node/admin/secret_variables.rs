//! Secret variables in the output of `tidegate explain` and `tidegate check`.

use std::process::Command;

/// Runs the binary with `args` and the path of a file with `routes`, and returns its output.
fn run(args: &str, routes: &str, variables: &[(&str, &str)]) -> String {
    let dir = tempfile::tempdir().unwrap();
    let routes = routes.replace("APP", "backends: ['127.0.0.1:1']");
    let config = format!(
        "rules: [{{ name: web, listen: '127.0.0.1:8080', protocol: http, routes: [{routes}] }}]"
    );
    std::fs::write(dir.path().join("lb.yaml"), config).unwrap();
    let mut command = Command::new(env!("CARGO_BIN_EXE_tidegate"));
    command.current_dir(&dir).envs(variables.iter().copied());
    let output = command.args(args.split(' ')).arg("lb.yaml").output().unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert_eq!(output.status.success(), !text.contains("generated name contains"), "{text}");
    text
}

#[test]
fn explain_masks_every_spelling_of_a_secret() {
    let path = "{ match: { path: '/hook/${TOKEN}' }, APP, rate_limit: { limit: 1, window: 1m } }";
    let header = "{ APP, request_headers: { set: { X-A: '${TOKEN}' } } }";
    let truncated = path.replace("hook", &"a".repeat(120));
    for (route, value, target) in [
        (path, "S3cret+a~b", "/"),
        (path, "S3cret+a~b", "/hook/S3cret+a~b"),
        (path, "S3cret%61%2fb", "/"),
        (truncated.as_str(), "S3cret+a~b", "/"),
        ("{ match: { host: '${TOKEN}.test' }, APP }", "S3cretHost", "/"),
        (header, "S3cret{{a}}", "/"),
        (header, "S3cret-a{host}S3cret-b", "/"),
        ("{ redirect: 'https://b.test/${TOKEN}' }", "S3cret{{é", "/"),
    ] {
        let text = run(&format!("explain a.test{target} --json -c"), route, &[("TOKEN", value)]);
        assert!(text.contains("${TOKEN}") && !text.contains("3cret"), "{value}: {text}");
    }
}

#[test]
fn generated_name_shows_an_unset_secret_by_name() {
    let text = run("explain a.test -c", "{ match: { path: '/hook/${UNSET_TOKEN}' }, APP }", &[]);
    assert!(text.contains("hook-${UNSET_TOKEN}"), "{text}");
}

#[test]
fn check_rejects_only_a_secret_in_a_generated_name() {
    let variables = [("TOKEN", "S3cret+a"), ("AUTH_SERVICE", "login"), ("PASSWORD", "admin")];
    for (keys, is_reported) in [
        ("match: { path: '/hook/${TOKEN}' }", true),
        ("match: { path: '/hook/${TOKEN}' }, name: hook", false),
        ("match: { headers: { X-A: '${TOKEN}' } }", false),
        ("match: { path: '/${AUTH_SERVICE}' }", false),
        ("match: { path: /admin }, request_headers: { set: { X-A: '${PASSWORD}' } }", false),
    ] {
        let text = run("check", &format!("{{ {keys}, APP }}"), &variables);
        assert_eq!(text.contains("generated name contains"), is_reported, "{keys}: {text}");
    }
}

#[test]
fn explain_names_an_ordinary_variable_only_where_it_is_used() {
    let routes = "{ match: { path_prefix: /old }, redirect: '/${STAGE}{path}' }, \
        { match: { path: /production }, respond: 200 }, \
        { APP, request_headers: { set: { X-Stage: 'pre${STAGE}', X-N: '${NODE}', X-Kind: prod } } }";
    for (request, expected) in [
        ("/products", r#""backend_target":"/products""#),
        ("/products", r#"["x-stage","pre${stage}"]"#),
        ("/products", r#"["x-kind","prod"]"#),
        ("/products", "not exactly /production"),
        ("/old/products", r#""location":"/${stage}/old/products""#),
        ("/old/prod", r#""location":"/prod/old/prod""#),
        ("/ -H X-Page:7", r#"["x-page","7"]"#),
        ("/?id=9f86d081884c7d659a2feaa0", "/?id=9f86d081884c7d659a2feaa0"),
    ] {
        let args = format!("explain a.test{request} --json -c");
        let text = run(&args, routes, &[("STAGE", "prod"), ("NODE", "7")]);
        assert!(text.to_lowercase().contains(expected), "{expected}: {text}");
    }
}

#[test]
fn explain_masks_other_readings_of_the_path() {
    let routes = "{ match: { path_prefix: /admin }, respond: 403 }, { APP }";
    let text = run("explain a.test/ADMIN/eyJh.s3cr3t.c2ln/a;jsessionid=s3cr3t -c", routes, &[]);
    assert!(text.contains("could read") && !text.contains("s3cr3t"), "{text}");
}
